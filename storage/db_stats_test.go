package storage

import (
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestStats_FollowTheState(t *testing.T) {
	o := manualFlush(t)
	var flushes []FlushInfo
	o.OnFlush = func(i FlushInfo) { flushes = append(flushes, i) }
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), o)
	mustApply(t, db, initEntry())
	mustApply(t, db, batches(2, 200_000, batch(1, 1, 0, newDelta("m", "a", 0, 1, 2), newDelta("m", "b", 10, 3))))
	s := db.Stats()
	if s.Index != 2 || s.FlushedIndex != 0 || s.ClockMs != 200_000 || s.ClockHeld || s.Values != 3 || s.Metrics != 1 || s.Nodes != 2 || s.Producers != 1 {
		t.Errorf("before a flush: %+v", s)
	}
	if s.HeadBytes == 0 || s.Flushes != 0 || len(flushes) != 0 {
		t.Errorf("before a flush: head of %d bytes, %d flushes, %v", s.HeadBytes, s.Flushes, flushes)
	}
	mustFlush(t, db)
	s = db.Stats()
	// Expect two base rows, and the rows of both nodes in the minute.
	if s.FlushedIndex != 2 || s.HeadBytes != 0 || s.Flushes != 1 || s.RowsWritten == 0 || s.RowsRolledUp == 0 || s.FileBytes == 0 {
		t.Errorf("after a flush: %+v", s)
	}
	if len(flushes) != 1 || uint64(flushes[0].RowsWritten) != s.RowsWritten || uint64(flushes[0].Bytes) != s.FlushedBytes || flushes[0].Took <= 0 {
		t.Errorf("OnFlush received %+v, Stats = %+v", flushes, s)
	}
	if len(s.Sealed) != 4 || s.Sealed[0].Width != "1m" || s.Sealed[0].Upto != 120 {
		t.Errorf("Sealed = %v, want 1m up to 120 first of four", s.Sealed)
	}
	if err := db.Compact(ctx); err != nil {
		t.Fatal(err)
	}
	if s = db.Stats(); s.Compactions != 1 {
		t.Errorf("%d compactions, want 1", s.Compactions)
	}
}

func TestStats_OpenViews(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 2000, batch(1, 1, 0, newDelta("m", "a", 0, 1))))
	v, err := db.openSelectorView(ctx, parseSelector("m"), false)
	if err != nil {
		t.Fatal(err)
	}
	if s := db.Stats(); s.Views != 1 || s.OldestView <= 0 {
		t.Errorf("with a view: %d of age %v, want 1", s.Views, s.OldestView)
	}
	v.close()
	v.close() // a reader that fails may close twice
	mustQuery(t, db, window.Query{Metric: "m"})
	if s := db.Stats(); s.Views != 0 || s.OldestView != 0 {
		t.Errorf("without a view: %d of age %v, want 0", s.Views, s.OldestView)
	}
}
