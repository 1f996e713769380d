package storage

import (
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The result does not depend on how long a member takes to move the rows, even if base rows expire
// meanwhile, or would have after a rollup.
func TestQuarantine_UsesTheCutoffsOfItsEntry(t *testing.T) {
	var deltas []Delta
	for i := range int64(20) {
		deltas = append(deltas, newDelta("m", "x", 600+i*10, i), newDelta("m", "y", 600+i*10, i))
	}
	run := func(rolledUp bool, work int) (hash [32]byte, counted rows.Counters) {
		db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
		tiers := window.Tiers{{Width: 10, KeepNode: 3600, KeepFleet: 3600}, {Width: 600}}
		mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 1000_000, Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers}})
		mustApply(t, db, batches(2, 1000_000, batch(1, 1, 0, deltas...)))
		if rolledUp {
			mustApply(t, db, &Entry{Index: 3, Term: 1, ClockMs: 2900_000, Kind: KindTick})
		}
		mustFlush(t, db)
		db.maintenanceRowsPerTx = work
		mustApply(t, db, quarantine(4, 3000_000, false, "m", allTime, "x"))
		mustFlush(t, db)
		if under := db.Removing(); (under == 0) != (work == defaultRowsPerTx) {
			t.Fatalf("work %d: %d moves under way after one flush", work, under)
		}
		mustApply(t, db, &Entry{Index: 5, Term: 1, ClockMs: 6000_000, Kind: KindTick})
		for range 3 { // one bucket per iteration
			mustFlush(t, db)
		}
		mustApply(t, db, batches(6, 6000_000, batch(1, 2, 6000_000, newDelta("m", "x", 650, 5), newDelta("m", "x", 3000, 5))))
		for db.Removing() > 0 {
			mustFlush(t, db)
		}
		hash = hashOf(t, db)
		v, err := db.openView(ctx, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer v.close()
		row, err := v.metricRow(db.catalogue.metricsByName[rows.ShadowMark+"m"])
		if err != nil {
			t.Fatal(err)
		}
		return hash, row.Counters
	}
	for _, rolledUp := range []bool{false, true} {
		hash, counted := run(rolledUp, defaultRowsPerTx)
		if want := (rows.Counters{Count: 22, Buckets: 21, First: 600, Last: 3000}); counted != want {
			t.Errorf("rolled up %v: counted %+v, want %+v", rolledUp, counted, want)
		}
		if h, c := run(rolledUp, 1); h != hash || c != counted {
			t.Errorf("rolled up %v: in steps it counts %+v, want %+v, and the hashes are equal: %v", rolledUp, c, counted, h == hash)
		}
	}
}
