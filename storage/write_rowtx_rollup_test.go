package storage

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"runtime"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// rowsOf returns how many rows the file has per table.
func rowsOf(t testing.TB, db *DB) map[string]int {
	t.Helper()
	counts := make(map[string]int)
	err := db.file.View(func(tx *bbolt.Tx) error {
		r := rows.Reader{Tx: tx}
		for _, tier := range db.cluster.Tiers {
			w := tier.Width
			err := errors.Join(
				r.Nodes(w).Check(func(rows.Record) error { counts[rows.NodeTable(w)]++; return nil },
					func(_ []byte, err error) error { return err }),
				r.Fleet(w).Check(func(uint32, rows.FleetRowAt) error { counts[rows.FleetTable(w)]++; return nil },
					func(_ string, _ []byte, err error) error { return err }))
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return counts
}

func wantRows(t testing.TB, db *DB, want map[string]int) {
	t.Helper()
	if got := rowsOf(t, db); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("the file has %v, want %v", got, want)
	}
}

func tick(t testing.TB, db *DB, seconds int64) {
	t.Helper()
	index, _ := db.Applied()
	mustApply(t, db, &Entry{Index: index + 1, Term: 1, ClockMs: seconds * 1000, Kind: KindTick})
}

func TestRollUp_AfterTheGracePeriod(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(0, 1, 0, newDelta("m", "a", 0, 1), newDelta("m", "b", 50, 2), newDelta("m", "a", 60, 3))))
	tick(t, db, 89)
	mustFlush(t, db)
	wantRows(t, db, map[string]int{"nodes/10s": 3, "fleet/10s": 3})
	if db.hasDataToFlush() {
		t.Error("an idle member is to flush before there is something to seal")
	}
	tick(t, db, 90)
	if !db.hasDataToFlush() {
		t.Error("an idle member does not flush although the rollup of a minute is due")
	}
	mustFlush(t, db)
	wantRows(t, db, map[string]int{"nodes/10s": 3, "fleet/10s": 3, "nodes/1m": 2, "fleet/1m": 1})
	// Late values: one in the rolled-up minute, and one in an earlier, empty minute.
	mustApply(t, db, batches(5, 1000, batch(0, 2, 0, newDelta("m", "c", 10, 4), newDelta("m", "a", -60, 5))))
	mustFlush(t, db)
	wantRows(t, db, map[string]int{"nodes/10s": 5, "fleet/10s": 5, "nodes/1m": 4, "fleet/1m": 2, "nodes/10m": 1, "fleet/10m": 1, "nodes/1h": 1, "fleet/1h": 1, "nodes/1d": 1, "fleet/1d": 1})
	for seconds := int64(3600); seconds < 2*86400; seconds += 3600 {
		tick(t, db, seconds)
	}
	mustFlush(t, db)
	wantRows(t, db, map[string]int{"nodes/10s": 5, "fleet/10s": 5, "nodes/1m": 5, "fleet/1m": 3, "nodes/10m": 4, "fleet/10m": 2, "nodes/1h": 4, "fleet/1h": 2, "nodes/1d": 4, "fleet/1d": 2})
	if db.nextRollupAt != math.MaxInt64 || db.hasDataToFlush() {
		t.Errorf("there is still something to seal at %d", db.nextRollupAt)
	}
}

// The file has many hours that are not rolled up. Each flush does a bounded share, and queries are
// correct in between.
func TestRollUp_InBoundedSteps(t *testing.T) {
	db := newDB(t)
	db.maintenanceRowsPerTx = 10
	var ds []Delta
	for minute := range int64(300) {
		ds = append(ds, newDelta("m", "a", minute*60, minute), newDelta("n", "b", minute*60+10, minute))
	}
	mustApply(t, db, batches(2, 1000, batch(0, 1, 0, ds...)))
	mustFlush(t, db)
	tick(t, db, 86400*2)
	steps := 0
	for ok := true; ok; steps++ {
		mustFlush(t, db)
		if n := countOf(t, db); n != 300 {
			t.Fatalf("%d values after %d flushes, want 300", n, steps)
		}
		ok = db.flusher.hasMaintenanceBacklog
	}
	wantRows(t, db, map[string]int{"nodes/10s": 600, "fleet/10s": 600, "nodes/1m": 600, "fleet/1m": 600, "nodes/10m": 60, "fleet/10m": 60, "nodes/1h": 10, "fleet/1h": 10, "nodes/1d": 2, "fleet/1d": 2})
	if steps < 20 {
		t.Errorf("%d flushes, want the work in many steps", steps)
	}
}

// A corrupt row is not rolled up, which would hide the corruption. Queries that need it report it,
// and everything else continues.
func TestRollUp_LeavesDamagedRowsWhereTheyAre(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(0, 1, 0, newDelta("m", "a", 0, 1), newDelta("m", "a", 10, 1), newDelta("m", "b", 10, 2))))
	mustFlush(t, db)
	path := streamTo(t, db)
	editRow(t, path, rows.Key{Start: 10, Metric: 0, Node: 1}, nil)
	again := mustOpen(t, path, manualFlush(t))
	for range 3 {
		tick(t, again, 4000)
		mustFlush(t, again)
	}
	index, _ := again.Applied()
	mustApply(t, again, batches(index+1, 0, batch(0, 2, 0, newDelta("m", "a", 20, 7), newDelta("n", "a", 0, 7))))
	mustFlush(t, again)
	wantRows(t, again, map[string]int{"nodes/10s": 4, "fleet/10s": 4})
	var damaged *DamagedError
	_, err := again.Query(ctx, checkedQuery(t, window.Query{Metric: "m", ByNode: true}))
	if !errors.As(err, &damaged) || damaged.Table != "nodes/10s" {
		t.Errorf("Query = %v, want a DamagedError in nodes/10s", err)
	}
	if n := countOf(t, again); n != 4 {
		t.Errorf("%d values of the fleet, want 4", n)
	}
}

func TestQuery_StrictRejectsExpiredResolution(t *testing.T) {
	db := mustOpen(t, t.TempDir()+"/state.db", manualFlush(t))
	tiers := window.Tiers{{Width: 10, KeepNode: 60, KeepFleet: 60}, {Width: 60, KeepNode: 600, KeepFleet: 600}}
	mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 3600_000, Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers}})
	mustApply(t, db, batches(2, 0, batch(0, 1, 0, newDelta("m", "a", 3590, 1))))
	f := func(from, to int64, field string) {
		t.Helper()
		_, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: "m", Span: window.Span{From: from, To: to}, Align: window.Strict}))
		var in *window.InputError
		if field == "" && err != nil || field != "" && (!errors.As(err, &in) || in.Field != field) {
			t.Errorf("strict query of [%d, %d) = %v, want an InputError in %q", from, to, err, field)
		}
	}
	f(3550, 3600, "")
	f(3420, 3480, "")
	f(3430, 3600, "from")
	f(3420, 3490, "to")
	f(2940, 3600, "from") // older than all retained data
}

// A partly rolled-up bucket receives late values for the nodes that are done, including new nodes,
// and leaves the others to the finer tier. A delete restarts its rollup, and a restart continues
// it.
func TestRollUp_PartialBucket(t *testing.T) {
	db := newDB(t)
	db.maintenanceRowsPerTx = 4
	index, seq := uint64(1), uint64(0)
	apply := func(ds ...Delta) {
		t.Helper()
		index, seq = index+1, seq+1
		mustApply(t, db, batches(index, 1000, batch(0, seq, 0, ds...)))
	}
	var ds []Delta
	for n := range int64(40) {
		ds = append(ds, newDelta("other", fmt.Sprintf("node-%d", n), 0, n)) // adds the nodes to the catalogue
		if n != 1 {
			ds = append(ds, newDelta("m", fmt.Sprintf("node-%d", n), 0, n), newDelta("m", fmt.Sprintf("node-%d", n), 10, n))
		}
	}
	apply(ds...)
	mustFlush(t, db)
	half := func() rows.SeriesKey {
		t.Helper()
		for range 100 {
			if p := db.flusher.state.rollupProgress[1]; p.Node > 3 && p.Metric == db.catalogue.metricsByName["m"].number {
				return p
			}
			mustFlush(t, db)
		}
		t.Fatalf("never rolled up for some nodes of m: %+v", db.flusher.state)
		return rows.SeriesKey{}
	}
	tick(t, db, 90)
	index++
	p := half()
	apply(newDelta("m", "node-1", 20, 100), newDelta("m", "node-2", 30, 100), newDelta("m", "node-39", 40, 100))
	db.maintenanceRowsPerTx = 0
	mustFlush(t, db)
	if got := db.flusher.state.rollupProgress[1]; got.Metric == p.Metric && got.Node < p.Node {
		t.Errorf("from %+v back to %+v", p, got)
	}
	path := streamTo(t, db)
	if _, err := VerifyFile(path); err != nil {
		t.Errorf("with half a bucket: %v", err)
	}
	again := mustOpen(t, path, manualFlush(t))
	finish := func(db *DB, values uint64, rows int) {
		t.Helper()
		for db.flusher.hasMaintenanceBacklog {
			mustFlush(t, db)
		}
		if got := mustQuery(t, db, window.Query{Metric: "m", Span: window.Span{From: 0, To: 60}}); got.Count() != values || got.BucketsMerged != 1 {
			t.Errorf("%d values of %d buckets, want %d of one", got.Count(), got.BucketsMerged, values)
		}
		if got := rowsOf(t, db)["nodes/1m"]; got != rows {
			t.Errorf("%d rows of single nodes in the minute, want %d", got, rows)
		}
	}
	again.maintenanceRowsPerTx = 1 << 16
	tick(t, again, 91)
	mustFlush(t, again)
	finish(again, 81, 80)

	index++
	mustApply(t, db, &Entry{Index: index, Term: 1, Kind: KindDelete, Deletion: &Deletion{Metric: "m", Nodes: []string{"node-2"}, Span: allTime}})
	db.maintenanceRowsPerTx = 1 << 16
	mustFlush(t, db)
	finish(db, 78, 79)
}

// Each bucket visited costs an allocation, and this tier spans three million buckets.
func TestRollUp_SkipsEmptyBuckets(t *testing.T) {
	const year = 365 * window.Day
	db, init := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t)), initEntry()
	init.Cluster.Tiers = window.Tiers{{Width: window.TenSeconds}, {Width: year}}
	mustApply(t, db, init)
	mustApply(t, db, batches(2, 1000, batch(0, 1, 0, newDelta("m", "a", 0, 1), newDelta("n", "a", int64(year)-10, 2))))
	mustFlush(t, db)
	tick(t, db, int64(year+window.Minute))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	mustFlush(t, db)
	runtime.ReadMemStats(&after)
	if n := after.Mallocs - before.Mallocs; n > 100_000 {
		t.Errorf("rolling up two rows takes %d allocations", n)
	}
	wantRows(t, db, map[string]int{"nodes/10s": 2, "fleet/10s": 2, rows.NodeTable(year): 2, rows.FleetTable(year): 2})
}

func TestRows_SoleNodeIsStoredOnce(t *testing.T) {
	db := variantsDB{newDB(t), t}
	check := func(values uint64, want map[string]int) {
		t.Helper()
		mustFlush(t, db.DB)
		wantRows(t, db.DB, want)
		if got := mustQuery(t, db.DB, window.Query{Metric: "m", ByNode: true}).Count(); got != values {
			t.Errorf("the nodes have %d values, want %d", got, values)
		}
		if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
			t.Errorf("Check = %v, %v", r.Damaged, err)
		}
	}
	db.add(newDelta("m", "a", 0, 1), newDelta("m", "a", 10, 1))
	check(2, map[string]int{"nodes/10s": 2, "fleet/10s": 2})
	db.apply(Entry{Kind: KindFormat, Format: ClusterFormat7})
	db.add(newDelta("m", "a", 10, 2), newDelta("m", "a", 20, 2))
	check(4, map[string]int{"nodes/10s": 1, "fleet/10s": 3})
	db.add(newDelta("m", "b", 20, 3))
	check(5, map[string]int{"nodes/10s": 3, "fleet/10s": 3})
	index, _ := db.Applied()
	mustDelete(t, db.DB, deletion(index+1, 100_000, "m", allTime, "a"))
	check(1, map[string]int{"fleet/10s": 1, "fleet/1m": 1})
}
