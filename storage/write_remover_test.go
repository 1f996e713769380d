package storage

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

func deletion(index uint64, clockMs int64, metric string, span window.Span, nodes ...string) *Entry {
	return &Entry{Index: index, Term: 1, ClockMs: clockMs, Kind: KindDelete, Deletion: &Deletion{Metric: metric, Nodes: nodes, Span: span}}
}

func mustDelete(t testing.TB, db *DB, e *Entry) Removed {
	t.Helper()
	out := mustApply(t, db, e)
	if len(out) != 1 || out[0].Removal == nil || out[0].Removal.Refused {
		t.Fatalf("delete = %+v", out)
	}
	removed, err := out[0].Removal.Wait(ctx)
	if err != nil {
		t.Fatalf("Wait = %v", err)
	}
	return removed
}

// contentOf returns the logical content, one text per row.
func contentOf(t testing.TB, db *DB) []string {
	t.Helper()
	var rows []string
	_, err := db.Walk(ctx, func(r Row) error {
		slices.Sort(r.Nodes)
		rows = append(rows, fmt.Sprintf("%s %v %x", describeRow(string(r.Metric), r.Node, r.Bucket), r.Nodes, r.Sketch))
		return nil
	})
	if err != nil {
		t.Fatalf("Walk: %v", err)
	}
	slices.Sort(rows) // row order depends on which name the log had first
	return rows
}

// After a delete, the rows and listings equal those of a store that never received the data. That
// holds whether the deleted, remaining and later values are in one head, two heads or the file.
func TestDelete_EqualsNeverIngested(t *testing.T) {
	remaining := []Delta{newDelta("m", "a", 0, 1), newDelta("m", "b", 10, 2, 3), newDelta("n", "x", 0, 9), newDelta("m", "x", 70, 4)}
	deleted := []Delta{newDelta("m", "x", 0, 7, 7), newDelta("m", "x", 10, 8), newDelta("m", "x", 50, 8)}
	later := []Delta{newDelta("m", "x", 10, 5), newDelta("m", "a", 30, 6)}
	never := newDB(t)
	mustApply(t, never, batches(2, 1000, batch(1, 1, 0, remaining...)))
	mustApply(t, never, batches(3, 1000, batch(1, 2, 0, later...)))
	mustFlush(t, never)
	want := contentOf(t, never)
	for name, flushes := range map[string][2]bool{"one head": {}, "before": {true, false}, "behind": {false, true}, "each": {true, true}} {
		for _, clockMs := range []int64{1000, 800_000} { // not rolled up, and rolled up in two tiers
			db := newDB(t)
			mustApply(t, db, batches(2, clockMs, batch(1, 1, 0, append(slices.Clone(deleted), remaining...)...)))
			if flushes[0] {
				mustFlush(t, db)
			}
			out := mustApply(t, db, deletion(3, clockMs, "m", window.Span{From: 0, To: 60}, "x"))
			if flushes[1] {
				mustFlush(t, db)
			}
			mustApply(t, db, batches(4, clockMs, batch(1, 2, 0, later...)))
			if got := contentOf(t, db); !slices.Equal(got, want) {
				t.Errorf("%s, clock %d: rows\n%s\nwant\n%s", name, clockMs, strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
			removed, err := out[0].Removal.Wait(ctx)
			if err != nil || removed.Values != 4 || removed.Rows != 3 || removed.Nodes != 1 || removed.Lost != nil {
				t.Errorf("%s, clock %d: removed %+v, %v, want 4 values in 3 rows of 1 node", name, clockMs, removed, err)
			}
			a, _, err := db.Metrics(ctx, nil, Filter{})
			b, _, err2 := never.Metrics(ctx, nil, Filter{})
			if err != nil || err2 != nil || !slices.Equal(a, b) {
				t.Errorf("%s, clock %d: Metrics = %v, want %v", name, clockMs, a, b)
			}
			if _, err := VerifyFile(streamTo(t, db)); err != nil {
				t.Errorf("%s, clock %d: %v", name, clockMs, err)
			}
		}
	}
}

func TestDelete_WholeMetricBecomesUnknown(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1, 2), newDelta("n", "a", 0, 3))))
	mustFlush(t, db)
	mustApply(t, db, batches(3, 1000, batch(1, 2, 0, newDelta("m", "b", 10, 4))))
	if got := mustDelete(t, db, deletion(4, 1000, "m", allTime)); got.Values != 3 || got.Rows != 2 || got.Nodes != 2 {
		t.Errorf("removed %+v, want 3 values in 2 rows of 2 nodes", got)
	}
	if _, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: "m"})); !errors.Is(err, window.ErrUnknownMetric) {
		t.Errorf("Query of the deleted metric = %v", err)
	}
	if _, _, err := db.Nodes(ctx, "m", federation.Grid{}); !errors.Is(err, window.ErrUnknownMetric) {
		t.Errorf("Nodes of the deleted metric = %v", err)
	}
	if infos, _, err := db.Metrics(ctx, nil, Filter{}); err != nil || len(infos) != 1 || infos[0].Metric != "n" {
		t.Errorf("Metrics = %v, %v, want n alone", infos, err)
	}
	if infos, all, err := db.SearchMetrics(ctx, 1, Filter{}, nil); err != nil || all["n"] != 1 || len(all) != 1 || len(infos) != 1 || infos[0].Metric != "n" {
		t.Errorf("SearchMetrics = %v of %v, %v, want n alone", infos, all, err)
	}
	if got := mustDelete(t, db, deletion(5, 1000, "m", allTime)); got.Values != 0 || got.Rows != 0 {
		t.Errorf("deleted again: %+v, want nothing", got)
	}
	// The batches are still deduplicated, and the name accepts new values.
	if out := mustApply(t, db, batches(6, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1, 2), newDelta("n", "a", 0, 3)))); out[0].Status != Duplicate {
		t.Errorf("a deleted batch sent again is %v", out[0].Status)
	}
	mustApply(t, db, batches(7, 1000, batch(1, 3, 0, newDelta("m", "a", 20, 5))))
	again := reopen(t, db)
	for name, db := range map[string]*DB{"in the head": db, "after a crash": again} {
		want := uint64(1)
		if db == again {
			mustApply(t, db, batches(7, 1000, batch(1, 3, 0, newDelta("m", "a", 20, 5))))
		}
		if n := countOf(t, db); n != want {
			t.Errorf("%s: %d values after the delete, want %d", name, n, want)
		}
	}
}

func TestDelete_NoMatchIsNotAnError(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1))))
	before := contentOf(t, db)
	for i, e := range []*Entry{
		deletion(3, 1000, "unknown", allTime), deletion(4, 1000, "m", allTime, "nobody"),
		deletion(5, 1000, "m", window.Span{From: 500, To: 600}), deletion(6, 1000, "m", window.Span{From: 500, To: 600}, "a"),
	} {
		if got := mustDelete(t, db, e); got.Values != 0 || got.Rows != 0 || got.Nodes != 0 || got.Lost != nil {
			t.Errorf("delete %d removed %+v", i, got)
		}
	}
	if got := contentOf(t, db); !slices.Equal(got, before) {
		t.Errorf("rows %v, want %v", got, before)
	}
}

// Two nodes have a day of data whose fine node rows have expired. Deleting one coarsens the fleet
// rows over the span of its values, and nowhere else.
func TestDelete_ReducesResolutionToNodeRetention(t *testing.T) {
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
	tiers := window.Tiers{{Width: 10, KeepNode: 3600}, {Width: 600, KeepNode: 0}}
	mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 1000, Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers}})
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 600, 1), newDelta("m", "b", 650, 2), newDelta("m", "b", 1300, 3), newDelta("m", "a", 3000, 4))))
	for i := range int64(4) { // small steps, so that expiry is not suspended
		mustApply(t, db, &Entry{Index: 3 + uint64(i), Term: 1, ClockMs: (i + 1) * 3_000_000, Kind: KindTick})
		mustFlush(t, db)
	}
	out := mustApply(t, db, deletion(10, 12_000_000, "m", window.Span{From: 610, To: 1300}, "b"))
	if r := out[0].Removal; !r.Refused || r.Aligned != (window.Span{From: 600, To: 1800}) {
		t.Errorf("a span that cuts buckets: %+v, want 600 to 1800", r)
	}
	out = mustApply(t, db, deletion(11, 12_000_000, "m", window.Span{From: 600, To: 1200}, "b"))
	if r := out[0].Removal; r.Refused {
		t.Fatalf("an aligned span is rejected: %+v", r)
	}
	removed, err := out[0].Removal.Wait(ctx)
	if want := []LostResolution{{window.Span{From: 600, To: 1200}, 600}}; err != nil || removed.Values != 1 || !slices.Equal(removed.Lost, want) {
		t.Errorf("removed %+v, %v, want 1 value and %v lost", removed, err, want)
	}
	spanOf := func(from, to int64) window.Span {
		return mustQuery(t, db, window.Query{Metric: "m", Span: window.Span{From: from, To: to}}).Span
	}
	if got := spanOf(610, 640); got != (window.Span{From: 600, To: 1200}) {
		t.Errorf("query inside the coarsened span covers %v", got)
	}
	if got := spanOf(1290, 1310); got != (window.Span{From: 1290, To: 1310}) {
		t.Errorf("query outside the coarsened span covers %v", got)
	}
	// Late values are merged into the remaining tiers.
	mustApply(t, db, batches(12, 12_000_000, batch(1, 2, 12_000_000, newDelta("m", "b", 700, 8))))
	for _, db := range []*DB{db, reopen(t, db)} {
		if applied, _ := db.Applied(); applied < 12 {
			mustApply(t, db, batches(12, 12_000_000, batch(1, 2, 12_000_000, newDelta("m", "b", 700, 8))))
		}
		mustFlush(t, db)
		a := mustQuery(t, db, window.Query{Metric: "m", Span: window.Span{From: 600, To: 1200}, Quantiles: []float64{0, 1}})
		if a.Count() != 2 || a.Results[0].Nodes != 2 {
			t.Errorf("after a late value: %+v", a.Results)
		}
		if _, err := VerifyFile(streamTo(t, db)); err != nil {
			t.Error(err)
		}
	}
}

// A snapshot opened before a delete still sees the deleted values.
func TestDelete_EarlierViewsAreUnchanged(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1), newDelta("m", "b", 0, 2))))
	mustFlush(t, db)
	mustApply(t, db, batches(3, 1000, batch(1, 2, 0, newDelta("m", "a", 0, 3))))
	v, err := db.openSelectorView(ctx, parseSelector("m"), false)
	if err != nil {
		t.Fatal(err)
	}
	defer v.close()
	m := v.selection.selected.resident.metrics[0]
	mustDelete(t, db, deletion(4, 1000, "m", allTime))
	row, err := v.metricRow(m)
	if err != nil || row.Count != 3 || row.Nodes != 2 {
		t.Errorf("a view from before counts %d values of %d nodes, %v, want 3 of 2", row.Count, row.Nodes, err)
	}
	// A snapshot opened during the delete shows the state after it.
	mustApply(t, db, batches(5, 1000, batch(1, 3, 0, newDelta("m", "a", 0, 1, 1))))
	mustFlush(t, db)
	db.testHookOpenView = once(func() { mustDelete(t, db, deletion(6, 1000, "m", allTime, "a")) })
	_, err = db.Query(ctx, checkedQuery(t, window.Query{Metric: "m", ByNode: true}))
	if !errors.Is(err, window.ErrUnknownMetric) {
		t.Errorf("query that overlaps a delete = %v", err)
	}
}

// An unfinished delete continues after a restart, and readers wait for it.
func TestDelete_SpansSeveralFlushes(t *testing.T) {
	db := newDB(t)
	var deltas []Delta
	for i := range int64(200) {
		deltas = append(deltas, newDelta("m", fmt.Sprintf("node-%d", i%7), i/7*10, i))
	}
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, deltas...), batch(2, 1, 0, newDelta("n", "a", 0, 1))))
	mustFlush(t, db)
	db.maintenanceRowsPerTx = 5
	mustApply(t, db, deletion(3, 1000, "m", allTime, "node-[0-5]"))
	mustFlush(t, db)
	if db.Removing() != 1 {
		t.Fatalf("%d deletes under way after a flush of 5 rows, want 1", db.Removing())
	}
	path := streamTo(t, db)
	if _, err := VerifyFile(path); err != nil {
		t.Errorf("in the middle: %v", err)
	}
	again := mustOpen(t, path, manualFlush(t))
	again.maintenanceRowsPerTx = 5
	for name, db := range map[string]*DB{"here": db, "after a restart": again} {
		// A query of another metric does not wait.
		if a := mustQuery(t, db, window.Query{Metric: "n"}); a.Count() != 1 || db.Removing() != 1 {
			t.Errorf("%s: n has %d values, %d deletes are under way", name, a.Count(), db.Removing())
		}
		mustApply(t, db, batches(4, 1000, batch(1, 2, 0, newDelta("m", "node-1", 100, 5), newDelta("m", "node-1", 0, 6))))
		mustFlush(t, db)
		if n := countOf(t, db); n != 28+2 || db.Removing() != 0 {
			t.Errorf("%s: %d values, %d deletes under way, want 30 and none", name, n, db.Removing())
		}
	}
	if hashOf(t, db) != hashOf(t, again) {
		t.Error("the hashes differ")
	}
}

func TestDelete_RejectsInvalidInput(t *testing.T) {
	f := func(field string, d Deletion) {
		t.Helper()
		var bad *window.InputError
		if err := d.Check(); !errors.As(err, &bad) || bad.Field != field {
			t.Errorf("Check(%+v) = %v, want an InputError in %s", d, err, field)
		}
	}
	f("metric", Deletion{Span: allTime})
	f("metric", Deletion{Metric: `m{b="1",a="2"}`, Span: allTime})
	f("from", Deletion{Metric: "m", Span: window.Span{From: 10, To: 10}})
	f("from", Deletion{Metric: "m", Span: window.Span{From: window.MinTime - 1, To: 10}})
	f("nodes[1]", Deletion{Metric: "m", Span: allTime, Nodes: []string{"a", "["}})
	db := newDB(t)
	if _, err := db.Apply(&Entry{Index: 2, Term: 1, Kind: KindDelete}); err == nil {
		t.Error("a delete entry without a payload was applied")
	}
}

// A file from a version without deletes is read unchanged.
func TestDelete_ReadsOlderFiles(t *testing.T) {
	s := state{index: 1, rolledUpUntil: []int64{0}, rollupProgress: []rows.SeriesKey{{}}, cutoffs: retentionCutoffs{[]int64{0}, []int64{0}}}
	old := s.append(nil)
	if got, err := parseState(old); err != nil || got.pendingRemovals != nil || !bytes.Equal(got.append(nil), old) {
		t.Errorf("a state from before is read as %+v, %v", got, err)
	}
	m := rows.MetricRow{Name: "m", Nodes: 1, Counters: rows.Counters{Count: 1, Buckets: 1}, Ends: []rows.Ends{{Exists: true}}}
	if got, err := rows.ParseMetricRow(m.Append(nil)); err != nil || got.LowResolutionSpans != nil {
		t.Errorf("a metric from before is read as %+v, %v", got, err)
	}
}

// BenchmarkDelete deletes one node of 100, or all nodes, from a metric with a million rows. It
// reports the longest flush, which does not block Apply.
func BenchmarkDelete(b *testing.B) {
	for name, nodes := range map[string][]string{"whole": nil, "one node of 100": {"node-000007"}} {
		b.Run(name, func(b *testing.B) {
			var apply, all, longest time.Duration
			for b.Loop() {
				b.StopTimer()
				db := tierDB(b, 100, 8640, true)
				index, _ := db.Applied()
				b.StartTimer()
				began := time.Now()
				mustApply(b, db, deletion(index+1, db.ClockMs(), "latency_us", allTime, nodes...))
				apply = time.Since(began)
				for db.Removing() > 0 {
					one := time.Now()
					mustFlush(b, db)
					longest = max(longest, time.Since(one))
				}
				all = time.Since(began)
			}
			b.ReportMetric(float64(apply.Microseconds()), "µs/apply")
			b.ReportMetric(all.Seconds(), "s/delete")
			b.ReportMetric(longest.Seconds(), "s/longest-flush")
		})
	}
}

// Newly written rows are in pages that are split only at commit. Deleting from them takes quadratic
// time, so the delete waits for the next transaction.
func TestDelete_IsDeferredAfterALargeHead(t *testing.T) {
	testenv.Long(t)
	db := newDB(t)
	deltas := make([]Delta, 2*smallHeadRows)
	for i := range deltas {
		deltas[i] = newDelta("m", []string{"a", "b"}[i%2], int64(i/2*10), 1)
	}
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, deltas...)))
	mustApply(t, db, deletion(3, 1000, "m", allTime, "a"))
	f, err := db.flusher.writeHead(db.file, db.freezeHead(nil), defaultRowsPerTx, nil)
	if err != nil {
		t.Fatal(err)
	}
	if left := len(db.flusher.state.pendingRemovals); left != 1 || f.rowsDropped > 1 {
		t.Errorf("%d deletes are left after the transaction of the head, which has deleted %d rows; want 1 and at most 1", left, f.rowsDropped)
	}
}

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
