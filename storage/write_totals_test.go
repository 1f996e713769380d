package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// fleetSets is the number of label sets that fleetDeltas has: 2 services x 8 routes x 4
// statuses. Each service has two pods.
const fleetSets = 64

// fleetDeltas returns one value for each series of a small fleet.
func fleetDeltas(start int64) (deltas []Delta) {
	for i := range fleetSets {
		service := i / 32
		metric := fmt.Sprintf(`lat{__res_job="s%d",env="prod",route="/%d",status="%d"}`, service, i/4%8, i%4)
		for pod := range 2 {
			deltas = append(deltas, newDelta(metric, fmt.Sprintf("s%d-%d", service, pod), start, int64(i*pod)+start))
		}
	}
	return deltas
}

// newFleetDB returns a flushed store with the given number of buckets of fleetDeltas. At
// ClusterFormat4 it has totals that are not built yet.
func newFleetDB(t testing.TB, o Options, format ClusterFormat, buckets int64) variantsDB {
	db := variantsDB{mustOpen(t, filepath.Join(t.TempDir(), "state.db"), o), t}
	cluster := testCluster()
	cluster.Format = format
	db.apply(Entry{Kind: KindInit, Cluster: cluster})
	for b := range buckets {
		db.add(fleetDeltas(10 * b)...)
	}
	mustFlush(t, db.DB)
	return db
}

func mustBuild(t testing.TB, db *DB) {
	t.Helper()
	if err := db.buildTotals(1000); err != nil || db.Stats().UnbuiltTotals > 0 {
		t.Fatalf("buildTotals: %v, %d sets of totals left", err, db.Stats().UnbuiltTotals)
	}
}

// withoutTotals is a context whose queries read every metric.
var withoutTotals = visibleMetrics(ctx, func(window.Metric) bool { return true })

// rowsRead returns how many rows a query merges. It first checks that the result is the same
// without totals.
func rowsRead(ctx context.Context, t *testing.T, db *DB, q window.Query) int {
	t.Helper()
	got, err := db.Query(ctx, checkedQuery(t, q))
	want, wantErr := db.Query(withoutTotals, checkedQuery(t, q))
	read := got.BucketsMerged
	got.BucketsMerged, want.BucketsMerged = 0, 0
	if err != nil || wantErr != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("Query(%+v) = %+v, %v; without totals %+v, %v", q, got, err, want, wantErr)
	}
	return read
}

func TestTotals_CoverTheUsualPanels(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 1)
	mustBuild(t, db.DB)
	db.add(fleetDeltas(10)...) // stays in the head
	byName := VisibleNames(ctx, func(name string) bool { return name == "lat" })
	for _, c := range []struct {
		q    window.Query
		rows int // rows read per bucket
	}{
		{window.Query{Metric: "lat{*}"}, 1},
		{window.Query{Metric: `lat{env="prod",route=~".*",status!="9"}`}, 1},
		{window.Query{Metric: "lat{*}", GroupBy: []string{"env", "absent"}}, 1},
		{window.Query{Metric: "lat{*}", ByNode: true}, 4},
		{window.Query{Metric: "lat{*}", Nodes: []string{"s1-0"}}, 1},
		{window.Query{Metric: "lat{*}", Vote: window.PerNode}, 4},
		{window.Query{Metric: "lat{*}", GroupBy: []string{"job"}}, 2},
		{window.Query{Metric: `lat{__res_job="s1",*}`}, 1},
		{window.Query{Metric: `lat{env="prod",route=~"/[123]"}`, GroupBy: []string{"route"}}, 3},
		{window.Query{Metric: `lat{status!="0"}`}, 3},
		// No total covers these queries.
		{window.Query{Metric: `lat{job="s1",*}`, GroupBy: []string{"route"}}, 32},
		{window.Query{Metric: `lat{route="/1",status!="0"}`}, 6},
		{window.Query{Metric: `lat{route="/1",*}`, Nodes: []string{"s1-0"}}, 4},
	} {
		for _, c.q.Span = range []window.Span{{}, spanOf(0, 20)} {
			for _, ctx := range []context.Context{ctx, byName} {
				if got := rowsRead(ctx, t, db.DB, c.q); got != 2*c.rows {
					t.Errorf("Query(%+v) reads %d rows, want %d", c.q, got, 2*c.rows)
				}
			}
		}
	}
	hidden := VisibleNames(ctx, func(name string) bool { return name != "lat" })
	if _, err := db.Query(hidden, checkedQuery(t, window.Query{Metric: "lat{*}"})); !errors.Is(err, window.ErrUnknownMetric) {
		t.Errorf("Query of a hidden name: %v, want an unknown metric", err)
	}
	part := visibleMetrics(ctx, func(m window.Metric) bool { return strings.Contains(string(m), `status="0"`) })
	if a, err := db.Query(part, checkedQuery(t, window.Query{Metric: "lat{*}"})); err != nil || a.Count() != fleetSets {
		t.Errorf("Query of a quarter of the label sets counts %d values, %v, want %d", a.Count(), err, fleetSets)
	}
}

// Members of earlier formats reject a snapshot with totals.
func TestTotals_AreBuiltInTheBackgroundFromFormat4On(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := manualFlush(t)
		o.FlushEvery = time.Second
		db := newFleetDB(t, o, ClusterFormat3, 3)
		all := window.Query{Metric: "lat{*}"}
		time.Sleep(time.Minute)
		if n := db.Stats().Totals; n > 0 || rowsRead(ctx, t, db.DB, all) != 3*fleetSets {
			t.Errorf("%d totals at format 3", n)
		}
		db.apply(Entry{Kind: KindFormat, Format: ClusterFormat4})
		hash := hashOf(t, db.DB)
		time.Sleep(2 * o.FlushEvery)
		if s, n := db.Stats(), rowsRead(ctx, t, db.DB, all); s.Totals != 1+2+8+4 || s.UnbuiltTotals > 0 || n != 3 {
			t.Errorf("%d totals, %d unbuilt, %d rows read, want 15, 0 and 3", s.Totals, s.UnbuiltTotals, n)
		}
		if got := hashOf(t, db.DB); got != hash {
			t.Errorf("Hash = %x with totals, %x without", got, hash)
		}
	})
}

// A crash after any builder transaction leaves a valid file, and building resumes at the newest
// unbuilt time.
func TestTotals_BuilderSurvivesCrashes(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 4)
	newest, all := window.Query{Metric: "lat{*}", Span: spanOf(30, 40), ByNode: true}, window.Query{Metric: "lat{*}", ByNode: true}
	newestFirst := false
	for crashes := 0; db.Stats().UnbuiltTotals > 0; crashes++ {
		db.maintenanceRowsPerTx = 0
		if err := db.buildTotals(1); err != nil || crashes > 200 {
			t.Fatalf("buildTotals after %d crashes: %v", crashes, err)
		}
		path := filepath.Join(t.TempDir(), "state.db")
		copyFile(t, db.path, path)
		if _, err := VerifyFile(path); errors.Join(err, db.Kill()) != nil {
			t.Fatalf("VerifyFile after %d crashes: %v", crashes, err)
		}
		db.DB = mustOpen(t, path, manualFlush(t))
		newestFirst = newestFirst || rowsRead(ctx, t, db.DB, newest) == 4 && rowsRead(ctx, t, db.DB, all) > 16
	}
	if n := rowsRead(ctx, t, db.DB, all); n != 16 || !newestFirst {
		t.Errorf("%d rows read, want 16; the newest bucket was built before the others: %v", n, newestFirst)
	}
}

func TestTotals_DeleteRebuildsOnlyItsTime(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 6)
	mustBuild(t, db.DB)
	db.apply(Entry{Kind: KindDelete, Deletion: &Deletion{Metric: `lat{env="prod",route="/1",status="1"}`, Nodes: []string{"s0-1"}, Span: spanOf(0, 10)}})
	deleted, other := window.Query{Metric: "lat{*}", Span: spanOf(0, 10)}, window.Query{Metric: "lat{*}", Span: spanOf(50, 60)}
	if a, b := rowsRead(ctx, t, db.DB, deleted), rowsRead(ctx, t, db.DB, other); a != fleetSets || b != 1 {
		t.Errorf("after the delete: %d rows read in its bucket and %d in another, want %d and 1", a, b, fleetSets)
	}
	mustBuild(t, db.DB)
	if n := rowsRead(ctx, t, db.DB, deleted); n != 1 {
		t.Errorf("after the rebuild: %d rows read, want 1", n)
	}
}

func TestTotals_AreRetiredForALabelWithManyValues(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 1)
	mustBuild(t, db.DB)
	for i := range 30 {
		db.add(newDelta(fmt.Sprintf(`lat{__res_job="s0",env="prod",route="/user/%d",status="0"}`, i), "s0-0", 0, 1))
	}
	mustFlush(t, db.DB)
	mustBuild(t, db.DB)
	if n := rowsRead(ctx, t, db.DB, window.Query{Metric: `lat{route="/1",*}`}); n != 8 {
		t.Errorf("%d rows read, want those of the 8 label sets", n)
	}
	v, err := db.openView(ctx, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer v.close()
	for _, total := range db.catalogue.totals {
		row, err := v.storedMetricRow(&total.metric)
		if got, want := row.EndsOf(0).Exists, total.totalSet.label != "route"; err != nil || got != want {
			t.Errorf("%s has rows: %v, %v, want %v", total.name, got, err, want)
		}
	}
}

// totalsFixture returns the path of a closed file with totals in two tiers.
func totalsFixture(t testing.TB) string {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 2)
	index, _ := db.Applied()
	mustApply(t, db.DB, &Entry{Index: index + 1, Term: 1, ClockMs: 100_000, Kind: KindTick})
	mustFlush(t, db.DB)
	mustBuild(t, db.DB)
	return streamTo(t, db.DB)
}

func TestVerify_ComparesTotalsWithTheirMetrics(t *testing.T) {
	path := totalsFixture(t)
	editRow(t, path, rows.Key{Start: 10, Metric: rows.FirstTotal + 1, Node: fleetRowNodeNumber}, encode(1, 2, 3))
	if _, err := VerifyFile(path); err == nil || !strings.Contains(err.Error(), `total of lat{route="/0"}`) {
		t.Errorf("VerifyFile = %v, want an error that names the total", err)
	}
}

// A total built without a lost row would give a wrong result, where the metric gives an error.
func TestTotals_AreNotBuiltFromDamagedRows(t *testing.T) {
	path := streamTo(t, newFleetDB(t, manualFlush(t), ClusterFormat4, 3).DB)
	edit(t, path, rows.RecentTable(window.TenSeconds), rows.Key{Start: 10, Metric: 5}.Append(nil), removeValue)
	db := mustOpen(t, path, manualFlush(t))
	if err := db.buildTotals(100); err != nil || db.Stats().UnbuiltTotals != 4 {
		t.Errorf("buildTotals: %v, %d sets of totals left, want all 4", err, db.Stats().UnbuiltTotals)
	}
	if _, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: "lat{*}"})); !errors.As(err, new(*DamagedError)) {
		t.Errorf("Query = %v, want a DamagedError", err)
	}
}

// Queries see whole entries while totals are planned, built, flushed and invalidated.
func TestTotals_AreConsistentUnderLoad(t *testing.T) {
	t.Parallel()
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 1)
	const entries = 40
	stop := make(chan struct{})
	var wg sync.WaitGroup
	repeat := func(fn func() error) {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if err := fn(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	repeat(func() error { return errors.Join(db.Flush(ctx), db.buildTotals(1)) })
	for _, q := range []window.Query{{Metric: "lat{*}"}, {Metric: "lat{*}", ByNode: true}, {Metric: "lat{*}", GroupBy: []string{"route"}}} {
		q = checkedQuery(t, q)
		repeat(func() error {
			a, err := db.Query(ctx, q)
			// From index 2 on, every second entry adds fleetDeltas.
			if want := a.AppliedIndex / 2 * 2 * fleetSets; err == nil && a.Count() != want {
				err = fmt.Errorf("Query(%+v) counts %d values at index %d, want %d", q, a.Count(), a.AppliedIndex, want)
			}
			return err
		})
	}
	for i := range int64(entries) {
		if i%8 == 7 { // removes no value, but invalidates the totals
			db.apply(Entry{Kind: KindDelete, Deletion: &Deletion{Metric: `lat{__res_job="s0",env="prod",route="/1",status="1"}`, Nodes: []string{"s1-1"}, Span: allTime}})
		} else {
			db.apply(Entry{Kind: KindTick})
		}
		db.add(fleetDeltas(i / 4 * 10)...)
		mustQuery(t, db.DB, window.Query{Metric: "lat{*}"}) // yields to the other goroutines
	}
	close(stop)
	wg.Wait()
}

func TestState_WithTotalsIsPinned(t *testing.T) {
	s := state{numTotalSets: 2, numTotals: 300}
	s.initTiers(1)
	// The record has empty optional sections, followed by the numbers of sets and of totals.
	const end = "0000" + "00" + "00" + "00" + "00" + "0000" + "02" + "ac02"
	got, err := parseState(s.append(nil))
	if text := fmt.Sprintf("%x", s.append(nil)); !strings.HasSuffix(text, end) || err != nil || got.numTotalSets != 2 || got.numTotals != 300 {
		t.Errorf("state %s is read as %+v, %v, want it to end in %s", text, got, err, end)
	}
}

func TestTotals_AreReadyAfterTheFirstPeriodicFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := manualFlush(t)
		o.FlushEvery, o.Stagger = 5*time.Second, 4*time.Second
		db := newFleetDB(t, o, ClusterFormat4, 0)
		db.add(fleetDeltas(0)...)
		time.Sleep(o.FlushEvery)
		if n := rowsRead(ctx, t, db.DB, window.Query{Metric: "lat{*}"}); n != 1 {
			t.Errorf("%d rows read, want 1", n)
		}
	})
}

func TestTotals_UseTheSumsOfBatches(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 1)
	mustBuild(t, db.DB)
	all := fleetDeltas(10) // two adjacent deltas per metric
	index, _ := db.Applied()
	mustApply(t, db.DB, batches(index+1, 1000, batch(100, 1, 0, all[0], all[1]), batch(101, 1, 0, all[2], all[4], all[3], all[5])))
	var summed []int
	for i, d := range db.currentHead.ensureBucket(rows.FirstTotal, 10).deltas {
		if d.premergedBatch != nil {
			summed = append(summed, i)
		}
	}
	if len(summed) != 1 || summed[0] != 0 {
		t.Errorf("the deltas %v of the total have sums, want only the first: the others are interleaved", summed)
	}
	rowsRead(ctx, t, db.DB, window.Query{Metric: "lat{*}", Span: spanOf(0, 20)})
}

func TestTotals_FollowAQuarantineAndItsRelease(t *testing.T) {
	t.Parallel()
	db := newFleetDB(t, manualFlush(t), ClusterFormat9, 1)
	for i, want := range []uint64{3 * fleetSets / 2, 2 * fleetSets} {
		mustBuild(t, db.DB)
		db.apply(*quarantine(0, 0, i == 1, "lat{*}", allTime, "s0-0"))
		if got := mustQuery(t, db.DB, window.Query{Metric: "lat{*}"}).Count(); got != want {
			t.Errorf("after command %d, the query counts %d values, want %d", i+1, got, want)
		}
	}
}

func TestTotals_AreNotBuiltBetweenTheStepsOfADelete(t *testing.T) {
	t.Parallel()
	db := newFleetDB(t, manualFlush(t), ClusterFormat9, 1)
	e := deletion(0, 0, "lat{*}", allTime, "s0-0")
	e.InSteps = true
	db.apply(*e)
	mustFlush(t, db.DB)

	if err := db.buildTotals(1000); err != nil || db.Stats().UnbuiltTotals == 0 {
		t.Errorf("buildTotals = %v and leaves %d sets unbuilt, want it to wait", err, db.Stats().UnbuiltTotals)
	}
}

// Each delete of a series would wait for a rebuild that the next one undoes.
func TestTotals_AreRebuiltAtThePeriodicFlushAfterADelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := manualFlush(t)
		o.FlushEvery = time.Second
		db := openErasureDB(t, latestClusterFormat, o)
		db.writeGrid("lat", `user="a"`)
		time.Sleep(10*time.Second + time.Millisecond)

		before := db.totalsBuilderTxCount.Load()
		db.delete(`lat{user="a",*}`)
		synctest.Wait()
		if got := db.totalsBuilderTxCount.Load() - before; got != 0 || db.Removing() > 0 {
			t.Errorf("the builder has run %d transactions, and %d removals are pending, want none", got, db.Removing())
		}

		time.Sleep(2 * time.Second)
		if db.totalsBuilderTxCount.Load() == before {
			t.Error("the builder has not run after a periodic flush")
		}
	})
}
