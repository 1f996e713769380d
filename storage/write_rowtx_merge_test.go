package storage

import (
	"fmt"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The history has more blocks than a table caches. bbolt opens a cursor for each value that is stored.
func TestFlush_StoresEachBlockOfALongHistoryOnce(t *testing.T) {
	countCursors := func(metrics int) int64 {
		db := loadDB(t, 100*int64(window.Day), window.ForeverTiers()[:1], latestClusterFormat)
		var deltas []Delta
		for m := range metrics {
			d := newDelta(fmt.Sprint("m", m), "a", 0, 1)
			for chunk := range int64(5000) {
				d.Start = chunk * rows.ChunkBuckets * 10
				deltas = append(deltas, d)
			}
		}
		mustApply(t, db, marked(2, 0, Marked{Deltas: deltas}))

		var bolt *bbolt.DB
		if err := db.file.Read(func(tx *bbolt.Tx) error { bolt = tx.DB(); return nil }); err != nil {
			t.Fatal(err)
		}
		mustFlush(t, db)
		return new(bolt.Stats()).TxStats.GetCursorCount()
	}

	if one, three := countCursors(1), countCursors(3); one < 5000 || three > one+one/10 {
		t.Errorf("the flush opened %d cursors for one metric and %d for three in the same blocks, want about the same", one, three)
	}
}
