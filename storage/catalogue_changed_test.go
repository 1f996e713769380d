package storage

import (
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestChangedAt_TracksIngestsAndDeletes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	db := mustOpen(t, path, manualFlush(t))
	f := func(metric window.Metric, want uint64) {
		t.Helper()
		if got, err := db.ChangedAt(metric); err != nil || got != want {
			t.Errorf("ChangedAt(%q) = %d, %v, want %d", metric, got, err, want)
		}
	}
	mustApply(t, db, initEntry())
	f("m", 0)
	mustApply(t, db, batches(5, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1))))
	mustApply(t, db, batches(6, 1000, batch(1, 2, 0, newDelta("o", "a", 0, 1))))
	mustApply(t, db, &Entry{Index: 7, Term: 1, ClockMs: 2000, Kind: KindTick})
	f("m", 5)
	f("o", 6)
	f("", 6)
	mustApply(t, db, deletion(8, 2000, "m", allTime, "a"))
	f("m", 8)
	f("o", 6)
	mustFlush(t, db)
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	// Changes before a restart are unknown, so ChangedAt assumes the last index.
	db = mustOpen(t, path, manualFlush(t))
	f("m", 8)
	f("unknown", 8)
}
