package storage

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func quarantine(index uint64, clockMs int64, release bool, metric string, span window.Span, nodes ...string) *Entry {
	return &Entry{Index: index, Term: 1, ClockMs: clockMs, Kind: KindQuarantine, Quarantine: &Quarantine{
		Deletion: Deletion{Metric: metric, Nodes: nodes, Span: span}, Release: release,
	}}
}

// splitQuarantined returns the quarantined rows and the others.
func splitQuarantined(t *testing.T, db *DB) (aside, others []string) {
	t.Helper()
	_, err := db.Walk(ctx, func(r Row) error {
		slices.Sort(r.Nodes)
		text := fmt.Sprintf("%s %v %x", describeRow(string(r.Metric), r.Node, r.Bucket), r.Nodes, r.Sketch)
		if r.Quarantined {
			aside = append(aside, text)
		} else {
			others = append(others, text)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("Walk: %v", err)
	}
	slices.Sort(aside)
	slices.Sort(others)
	return aside, others
}

// The metric equals a store without the quarantined values, and the quarantined part equals a store
// with only those. A release restores everything. That holds for any flush timing, and for values
// that arrive during the quarantine.
func TestQuarantine_EqualsNeverIngested(t *testing.T) {
	t.Parallel()
	stays := []Delta{newDelta("m", "a", 0, 1), newDelta("m", "b", 10, 2, 3), newDelta("m", "x", 70, 4), newDelta("n", "x", 0, 9)}
	goes := []Delta{newDelta("m", "x", 0, 7, 7), newDelta("m", "x", 10, 8), newDelta("m", "x", 50, 8)}
	later := []Delta{newDelta("m", "x", 10, 5), newDelta("m", "x", 40, 5)}
	beside := []Delta{newDelta("m", "a", 10, 6), newDelta("m", "x", 60, 1)}
	expectedRows := func(deltas ...[]Delta) []string {
		db := newDB(t)
		mustApply(t, db, batches(2, 1000, batch(1, 1, 0, slices.Concat(deltas...)...)))
		_, rows := splitQuarantined(t, db)
		return rows
	}
	without, aside, all := expectedRows(stays, beside), expectedRows(goes, later), expectedRows(stays, goes, later, beside)
	for flushes := range 16 {
		for _, clockMs := range []int64{1000, 800_000} { // not rolled up, and rolled up in two tiers
			db := newDB(t)
			apply := func(e *Entry) []Outcome {
				t.Helper()
				out := mustApply(t, db, e)
				if flushes>>(e.Index-2)&1 == 1 {
					mustFlush(t, db)
				}
				return out
			}
			name := fmt.Sprintf("flushes %04b, clock %d", flushes, clockMs)
			apply(batches(2, clockMs, batch(1, 1, 0, slices.Concat(stays, goes)...)))
			out := apply(quarantine(3, clockMs, false, "m", window.Span{From: 0, To: 60}, "x"))
			apply(batches(4, clockMs, batch(1, 2, 0, slices.Concat(later, beside)...)))
			gotAside, got := splitQuarantined(t, db)
			if !slices.Equal(got, without) || !slices.Equal(gotAside, aside) {
				t.Fatalf("%s: rows\n%s\naside\n%s\nwant\n%s\naside\n%s", name, strings.Join(got, "\n"), strings.Join(gotAside, "\n"),
					strings.Join(without, "\n"), strings.Join(aside, "\n"))
			}
			if removed, err := out[0].Removal.Wait(ctx); err != nil || removed.Values != 4 || removed.Rows != 3 || removed.Nodes != 1 || removed.Lost != nil {
				t.Errorf("%s: quarantined %+v, %v, want 4 values in 3 rows of 1 node", name, removed, err)
			}
			if _, err := VerifyFile(streamTo(t, db)); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			out = apply(quarantine(5, clockMs, true, "m", allTime))
			if gotAside, got = splitQuarantined(t, db); !slices.Equal(got, all) || len(gotAside) > 0 {
				t.Fatalf("%s, released: rows\n%s\naside\n%s\nwant\n%s", name, strings.Join(got, "\n"), strings.Join(gotAside, "\n"), strings.Join(all, "\n"))
			}
			if removed, err := out[0].Removal.Wait(ctx); err != nil || removed.Values != 6 || removed.Nodes != 1 {
				t.Errorf("%s: released %+v, %v, want 6 values of 1 node", name, removed, err)
			}
			if _, err := VerifyFile(streamTo(t, db)); err != nil {
				t.Errorf("%s, released: %v", name, err)
			}
		}
	}
}

// The hidden metrics are not listed, selected or counted against limits. A query with Quarantined
// set reads them.
func TestQuarantine_HiddenMetricsAreNotListed(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta(`m{a="1"}`, "x", 0, 1, 2), newDelta(`m{a="1"}`, "y", 0, 5), newDelta(`m{a="2"}`, "x", 0, 3))))
	before := db.Census()
	mustApply(t, db, quarantine(3, 1000, false, `m{a="1"}`, allTime, "x"))
	mustApply(t, db, quarantine(4, 1000, false, `m{a="2"}`, allTime))
	if got := db.Census(); got != before {
		t.Errorf("Census = %+v, want %+v", got, before)
	}
	infos, _, err := db.Metrics(ctx, nil, Filter{})
	if err != nil || len(infos) != 1 || infos[0].Metric != `m{a="1"}` || infos[0].Count != 1 {
		t.Errorf("Metrics = %v, %v, want the one with a value left", infos, err)
	}
	f := func(q window.Query, count uint64, quarantines int) {
		t.Helper()
		if a := mustQuery(t, db, q); a.Count() != count || a.Quarantines != quarantines {
			t.Errorf("%+v: %d values, %d quarantines, want %d and %d", q, a.Count(), a.Quarantines, count, quarantines)
		}
	}
	f(window.Query{Metric: "m{*}"}, 1, 2)
	f(window.Query{Metric: "m{*}", Nodes: []string{"y"}}, 1, 1)
	f(window.Query{Metric: "m{*}", Quarantined: true}, 3, 0)
	f(window.Query{Metric: `m{a="1"}`, Quarantined: true}, 2, 0)
	f(window.Query{Metric: `m{a="1"}`, Quarantined: true, Nodes: []string{"y"}}, 0, 0)
	// A delete also removes quarantined values, and deleting the whole metric ends its quarantines.
	if got := mustDelete(t, db, deletion(5, 1000, `m{a="1"}`, allTime)); got.Values != 1 || got.Aside != 2 {
		t.Errorf("deleted %+v, want 1 value and 2 quarantined", got)
	}
	mustApply(t, db, batches(6, 1000, batch(1, 2, 0, newDelta(`m{a="1"}`, "x", 0, 8), newDelta(`m{a="2"}`, "new", 10, 8))))
	f(window.Query{Metric: "m{*}"}, 1, 1)
	f(window.Query{Metric: "m{*}", Quarantined: true}, 2, 0)
	mustFlush(t, db)
	again := mustOpen(t, streamTo(t, db), manualFlush(t))
	for _, db := range []*DB{db, again} {
		mustApply(t, db, batches(7, 1000, batch(1, 3, 0, newDelta(`m{a="2"}`, "new", 20, 9))))
		if n := mustQuery(t, db, window.Query{Metric: "m{*}", Quarantined: true}).Count(); n != 3 {
			t.Errorf("%d values quarantined, want 3", n)
		}
	}
}

// An unfinished move continues after a restart. Values that arrive meanwhile for buckets that have
// yet to move are ingested once.
func TestQuarantine_SpansSeveralFlushes(t *testing.T) {
	t.Parallel()
	db := newDB(t)
	var deltas []Delta
	for i := range int64(200) {
		deltas = append(deltas, newDelta("m", fmt.Sprintf("node-%d", i%7), i/7*10, i))
	}
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, deltas...)))
	mustFlush(t, db)
	db.maintenanceRowsPerTx = 5
	mustApply(t, db, quarantine(3, 1000, false, "m", allTime, "node-[0-5]"))
	mustFlush(t, db)
	if db.Removing() != 1 {
		t.Fatalf("%d moves under way after a flush of 5 rows, want 1", db.Removing())
	}
	path := filepath.Join(t.TempDir(), "again.db")
	copyFile(t, streamTo(t, db), path)
	again := mustOpen(t, path, manualFlush(t))
	again.maintenanceRowsPerTx = 5
	for name, db := range map[string]*DB{"here": db, "after a restart": again} {
		mustApply(t, db, batches(4, 1000, batch(1, 2, 0, newDelta("m", "node-1", 200, 5), newDelta("m", "node-1", 0, 6), newDelta("m", "node-6", 200, 6))))
		mustFlush(t, db)
		left, aside := mustQuery(t, db, window.Query{Metric: "m"}), mustQuery(t, db, window.Query{Metric: "m", Quarantined: true})
		if left.Count() != 28+1 || aside.Count() != 172+2 || db.Removing() != 0 {
			t.Errorf("%s: %d values and %d quarantined, %d moves pending, want 29, 174 and none", name, left.Count(), aside.Count(), db.Removing())
		}
		if _, err := VerifyFile(streamTo(t, db)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	if hashOf(t, db) != hashOf(t, again) {
		t.Error("the hashes differ")
	}
}

func TestQuarantine_Limits(t *testing.T) {
	t.Parallel()
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "n0", 0, 1))))
	index := uint64(2)
	order := func(release bool, node string) *Removal {
		t.Helper()
		index++
		return mustApply(t, db, quarantine(index, 1000, release, "m", allTime, node))[0].Removal
	}
	for i := range MaxQuarantines {
		if r := order(false, fmt.Sprintf("n%d", i)); r.Refused || r.Known {
			t.Fatalf("quarantine %d: %+v", i, r)
		}
	}
	if r := order(false, "more"); !r.Refused || !r.Full {
		t.Errorf("one too many: %+v", r)
	}
	if r := order(false, "n5"); r.Refused || !r.Known {
		t.Errorf("one that is in force: %+v", r)
	}
	for i := range MaxQuarantines {
		order(true, fmt.Sprintf("n%d", i))
	}
	if list, _ := db.Rulings(); len(list) != maxEndedRules {
		t.Errorf("%d rules are kept after all were released, want %d", len(list), maxEndedRules)
	}
	f := func(field string, q Quarantine) {
		t.Helper()
		var bad *window.InputError
		if err := q.Check(); !errors.As(err, &bad) || bad.Field != field {
			t.Errorf("Check(%+v) = %v, want an InputError in %s", q, err, field)
		}
	}
	d := Deletion{Metric: "m", Span: allTime}
	f("metric", Quarantine{})
	f("reason", Quarantine{Deletion: d, Reason: strings.Repeat("x", MaxReasonBytes+1)})
	f("reason", Quarantine{Deletion: d, Reason: "two\nlines"})
	f("by", Quarantine{Deletion: d, By: "\xff"})
	d.Nodes = slices.Repeat([]string{strings.Repeat("x", window.MaxNodeBytes)}, 17)
	f("nodes", Quarantine{Deletion: d})
	if _, err := db.Apply(&Entry{Index: index + 1, Term: 1, Kind: KindQuarantine}); err == nil {
		t.Error("a quarantine entry without a payload was applied")
	}
}

// Node rows are coarser than fleet rows when a node is quarantined, and coarser still when it is
// released. The fleet rows lose resolution over that span, but no values are lost, and the same
// queries give the original results.
func TestQuarantine_ReducesResolutionToNodeRetention(t *testing.T) {
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
	tiers := window.Tiers{{Width: 10, KeepNode: 3600}, {Width: 600, KeepNode: 0}}
	mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 1000, Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers}})
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 600, 1), newDelta("m", "b", 650, 2), newDelta("m", "b", 1300, 3), newDelta("m", "a", 3000, 4))))
	out := mustApply(t, db, quarantine(3, 2000, false, "m", window.Span{From: 640, To: 700}, "b"))
	if removed, err := out[0].Removal.Wait(ctx); err != nil || removed.Values != 1 || removed.Lost != nil {
		t.Errorf("quarantined %+v, %v, want 1 value and nothing lost", removed, err)
	}
	for i := range int64(4) { // small steps, so that expiry is not suspended
		mustApply(t, db, &Entry{Index: 4 + uint64(i), Term: 1, ClockMs: (i + 1) * 3_000_000, Kind: KindTick})
		mustFlush(t, db)
	}
	out = mustApply(t, db, quarantine(10, 12_000_000, true, "m", window.Span{From: 640, To: 700}, "b"))
	if r := out[0].Removal; !r.Refused || r.Aligned != (window.Span{From: 600, To: 1200}) {
		t.Errorf("a span that cuts buckets: %+v, want 600 to 1200", r)
	}
	out = mustApply(t, db, quarantine(11, 12_000_000, true, "m", allTime, "b"))
	removed, err := out[0].Removal.Wait(ctx)
	if want := []LostResolution{{window.Span{From: 600, To: 1200}, 600}}; err != nil || removed.Values != 1 || !slices.Equal(removed.Lost, want) {
		t.Errorf("released %+v, %v, want 1 value and %v lost", removed, err, want)
	}
	a := mustQuery(t, db, window.Query{Metric: "m", Span: window.Span{From: 610, To: 640}, Quantiles: []float64{0, 1}})
	if a.Span != (window.Span{From: 600, To: 1200}) || a.Count() != 2 || a.Results[0].Nodes != 2 || a.Quarantines != 0 {
		t.Errorf("query inside the coarsened span = %+v", a)
	}
	if a := mustQuery(t, db, window.Query{Metric: "m"}); a.Count() != 4 {
		t.Errorf("%d values of all time, want 4", a.Count())
	}
	if _, err := VerifyFile(streamTo(t, db)); err != nil {
		t.Error(err)
	}
}

// No valid metric name collides with the name of a hidden quarantine metric.
func TestQuarantine_HiddenNamesCannotCollide(t *testing.T) {
	if m, err := window.ParseMetric(rows.ShadowMark + "m"); err == nil {
		t.Errorf("%q is a metric", m)
	}
	long := "m" + strings.Repeat("x", window.MaxMetricBytes-1)
	db := newDB(t)
	mustApply(t, db, quarantine(2, 1000, false, long, allTime))
	mustApply(t, db, batches(3, 1000, batch(1, 1, 0, newDelta(long, "a", 0, 1))))
	mustFlush(t, db)
	again := mustOpen(t, streamTo(t, db), manualFlush(t))
	if a := mustQuery(t, again, window.Query{Metric: window.Metric(long), Quarantined: true}); a.Count() != 1 || a.Results[0].Min != sketch.Int(1) {
		t.Errorf("the ward of the longest name: %+v", a)
	}
}

// Each call applies a rule (release, from, to, nodes). It then checks whether the rule was already
// implied, and the indexes of the active rules.
func TestQuarantineRules_LastMatchWins(t *testing.T) {
	var l quarantineRuleList
	index := uint64(0)
	f := func(release bool, from, to int64, nodes string, wantKnown bool, want ...uint64) {
		t.Helper()
		index++
		q := &Quarantine{Deletion: Deletion{Metric: "m", Nodes: strings.Fields(nodes), Span: window.Span{From: from, To: to}}, Release: release}
		next, known, err := l.withRule(q, nil, index, 0)
		if err != nil || known != wantKnown {
			t.Fatalf("rule %d: known = %v, %v, want %v", index, known, err, wantKnown)
		}
		l = next
		var got []uint64
		for i := range l {
			if l[i].isActive() {
				got = append(got, l[i].Index)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("after rule %d, %v are active, want %v", index, got, want)
		}
	}
	f(true, 0, 100, "", true) // nothing to release
	f(false, 0, 100, "a", false, 2)
	f(false, 10, 20, "a", true, 2) // implied by rule 2
	f(false, 0, 100, "b*", false, 2, 4)
	f(true, 0, 100, "c", true, 2, 4)       // node c is not quarantined
	f(true, 10, 20, "bad", false, 2, 4, 6) // an exception to rule 4
	f(false, 0, 200, "b*", false, 2, 7)    // supersedes rules 4 and 6
	f(true, 0, 200, "a", false, 7)         // ends rule 2, and then itself
	f(false, 0, 200, "b1 b2", true, 7)
	f(true, 50, 60, "*1", false, 7, 10)
	f(true, 0, 300, "", false) // ends all rules
	f(false, 300, 400, "", false, 12)
	f(true, 0, 300, "a", true, 12) // does not overlap rule 12
	f(true, 300, 400, "a", false, 12, 14)
	f(false, 350, 360, "a", false, 12, 14, 15)
	w := l.compile(0).rulesFor("m")
	for at, want := range map[int64]bool{299: false, 300: false, 350: true, 359: true, 360: false, 400: false} {
		if w.isQuarantined("a", at) != want || !w.isQuarantined("b", 300) || w.isQuarantined("b", 400) {
			t.Errorf("a at %d is quarantined: %v, want %v", at, !want, want)
		}
	}
}
