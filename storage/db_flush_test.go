package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// Rollups wait while the head fills up quickly, for up to ten minutes of log clock. Query results
// do not change.
func TestTidy_WaitsWhileTheHeadFillsUp(t *testing.T) {
	o := manualFlush(t)
	o.FlushEvery, o.Stagger, o.HeadLimit = time.Hour, time.Hour, 4<<20
	db := mustOpen(t, t.TempDir()+"/state.db", o)
	t.Cleanup(func() { _ = db.Close() })
	mustApply(t, db, initEntry())
	index, seq := uint64(1), uint64(0)
	apply := func(start, clockMs int64, metrics, nodes int) {
		t.Helper()
		for m := range metrics {
			var ds []Delta
			for n := range nodes {
				ds = append(ds, newDelta(fmt.Sprintf("m%d", m), fmt.Sprintf("node-%d", n), start, int64(n)))
			}
			index, seq = index+1, seq+1
			mustApply(t, db, batches(index, clockMs, batch(1, seq, 0, ds...)))
		}
	}
	const metrics, nodes = 5, 300
	for bucket := range int64(6) {
		apply(bucket*10, 60_000, metrics, nodes)
	}
	f := func(description string, rolledUp bool) {
		t.Helper()
		mustFlush(t, db)
		for db.flusher.hasMaintenanceBacklog && !db.isHeadFillingUp() {
			mustFlush(t, db)
		}
		if got := db.flusher.state.rolledUpUntil[1] >= 60; got != rolledUp || db.flusher.hasMaintenanceBacklog == rolledUp {
			t.Errorf("%s: rolled up %v, backlog %v, want rolled up %v", description, got, db.flusher.hasMaintenanceBacklog, rolledUp)
		}
		if got := mustQuery(t, db, window.Query{Metric: "m3", Span: window.Span{From: 0, To: 60}}).Count(); got != 6*nodes {
			t.Errorf("%s: %d values, want %d", description, got, 6*nodes)
		}
	}
	mustFlush(t, db)
	crowd := func() { apply(100, 0, 1, 16_000) } // a third of the head's limit
	db.onFrozen = crowd
	tick(t, db, 91)
	index, _ = db.Applied()
	f("a crowded head", false)
	db.onFrozen = nil
	f("room again", true)

	// In the next minute, the head stays full for longer than rollups may lag.
	for bucket := range int64(6) {
		apply(60+bucket*10, 120_000, metrics, nodes)
	}
	db.onFrozen = crowd
	tick(t, db, 60+30+maxRollupLagSeconds+60)
	index, _ = db.Applied()
	mustFlush(t, db)
	if got := db.flusher.state.rolledUpUntil[1]; got < 120 {
		t.Errorf("rolled up to %d after ten minutes, want 120", got)
	}
}
