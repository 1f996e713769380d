package storage

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// archiveEverything flushes, and archives all metrics and all full groups of nodes.
func archiveEverything(t testing.TB, db *DB) {
	t.Helper()
	mustFlush(t, db)
	mustArchive(t, db, always)
}

func TestArchive_PassKeepsTheGapsOfAnOpenView(t *testing.T) {
	t.Parallel()
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	db.values("other", "a", db.now)
	archiveEverything(t, db.DB)

	d := newDelta(`m{pod="a"}`, "a", db.now, 1)
	d.GapSeconds = 600
	db.apply(marked(0, 0, Marked{Deltas: []Delta{d}}))
	mustFlush(t, db.DB)

	calls := 0
	db.testHookOpenView = func() {
		if calls++; calls == 2 { // the transaction has begun
			mustArchive(t, db.DB, always)
		}
	}

	gaps := 0
	q := WindowsQuery{Name: "m", Windows: []window.Span{spanOf(0, 2000)}}
	q.OnGap = func(*window.Result) error {
		gaps++
		return nil
	}
	if err := db.QueryWindows(ctx, q, func(WindowsPart) error { return nil }); err != nil || gaps != 1 {
		t.Errorf("QueryWindows during a pass reports %d gaps, %v, want 1", gaps, err)
	}
}
