package storage

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

// fataler is a *testing.T or a *rapid.T.
type fataler interface{ Fatalf(string, ...any) }

// queryWindows calls QueryWindows and concatenates the parts.
func queryWindows(t fataler, db *DB, q WindowsQuery) (all WindowsPart) {
	err := db.QueryWindows(context.Background(), q, func(part WindowsPart) error {
		part.Results = append(all.Results, part.Results...)
		all = part
		return nil
	})
	if err != nil {
		t.Fatalf("QueryWindows(%+v): %v", q, err)
	}
	return all
}

var usedBlockCaches = sync.Pool{New: func() any { return new(BlockCache) }}

// sameNumbers compares QueryNumbers with the results of QueryWindows for the outer and inner windows.
func sameNumbers(t fataler, db *DB, q WindowsQuery) {
	q.Query.Bins, q.Query.BinScale = 0, 0
	got, want := make(map[string]string), make(map[string]string)
	variant := q.Windows[0].To / 10
	n := evaluate.Numbers{Bound: evaluate.Bound(uint64(variant) % 3), Extremes: variant%2 == 0 && q.Query.Estimates() > 0, InnerWindows: true}
	n.OnSeries = func(s evaluate.Series) error {
		for i, columns := range slices.Collect(slices.Chunk(s.Values, len(s.Values)/len(s.Windows))) {
			got[fmt.Sprint(s.Labels, s.Node, s.Spans[s.Windows[i]])] += fmt.Sprint(columns)
		}
		return nil
	}
	// The cache comes from an earlier state of this DB or another.
	cached := q
	cached.Blocks = usedBlockCaches.Get().(*BlockCache)
	defer usedBlockCaches.Put(cached.Blocks)
	a, err := db.QueryNumbers(context.Background(), cached, n)
	if outer := queryWindows(t, db, q); err != nil || !reflect.DeepEqual(a.Completeness, outer.Completeness) {
		t.Fatalf("QueryNumbers(%+v) has the completeness %+v, want %+v: %v", q, a.Completeness, outer.Completeness, err)
	}
	for _, w := range a.Windows {
		if !w.Inner.Empty() {
			q.Windows = append(q.Windows, w.Inner)
		}
	}
	for _, r := range queryWindows(t, db, q).Results {
		want[fmt.Sprint(r.Labels, r.Node, r.Span)] = fmt.Sprint(n.Append(nil, &r))
	}
	if !maps.Equal(got, want) {
		t.Fatalf("QueryNumbers(%+v) = %v, want %v", q, got, want)
	}
}

// sameCounts compares a query without estimates with q, for its windows and for disjoint ones.
func sameCounts(t fataler, db *DB, q WindowsQuery) {
	var disjoint []window.Span
	span := q.Query.Span.Outward(window.TenSeconds)
	for _, shift := range []int64{-3, -1, 0, 1} {
		disjoint = append(disjoint, spanOf(span.From+shift*span.Seconds(), span.To+shift*span.Seconds()))
	}

	for _, q.Windows = range [][]window.Span{q.Windows, disjoint, {disjoint[2], disjoint[1], disjoint[3]}} {
		want := lists.Map(queryWindows(t, db, q).Results, func(r window.Result) window.Result {
			return window.Result{Labels: r.Labels, Node: r.Node, Span: r.Span, Count: r.Count, Nodes: r.Nodes, Units: r.Units}
		})

		counts := q
		counts.Query = window.Query{GroupBy: q.Query.GroupBy, ByNode: q.Query.ByNode, Nodes: q.Query.Nodes, Exclude: q.Query.Exclude}
		if got := queryWindows(t, db, counts).Results; len(got)+len(want) > 0 && !reflect.DeepEqual(got, want) {
			t.Fatalf("QueryWindows(%+v) counts %+v, want %+v", counts, got, want)
		}
	}
}

// samePresence checks that Numbers.OnlyPresence finds the same nodes in the first buckets of a query.
func samePresence(t fataler, db *DB, q WindowsQuery) {
	q.Windows = nil
	for i := range int64(12) {
		start := window.TenSeconds.Floor(q.Query.Span.From) + 10*i
		q.Windows = append(q.Windows, spanOf(start, start+10))
	}
	q.Query = window.Query{GroupBy: q.Query.GroupBy, ByNode: true, Nodes: q.Query.Nodes, Exclude: q.Query.Exclude}

	list := func(onlyPresence bool) (found []string) {
		_, err := db.QueryNumbers(ctx, q, evaluate.Numbers{OnlyPresence: onlyPresence, OnSeries: func(s evaluate.Series) error {
			found = append(found, fmt.Sprint(s.Labels, s.Node, s.Windows))
			return nil
		}})
		if err != nil {
			t.Fatalf("QueryNumbers(%+v): %v", q, err)
		}
		return found
	}
	if got, want := list(true), list(false); !slices.Equal(got, want) {
		t.Fatalf("QueryNumbers(%+v) finds %v, want %v", q, got, want)
	}
}

// sameWindows compares QueryWindows with a Query of each window, for the selection of a query
// that succeeds. Other tests compare Query with the raw values.
func sameWindows(t fataler, db *DB, q window.Query) {
	sel, _ := window.ParseSelector(string(q.Metric))
	if _, closed := sel.Metric(); closed || q.Weighs() || q.Quarantined || q.Span.IsAll() {
		return
	}
	q.Step, q.Range, q.Zone = 0, 0, window.Zone{}
	query := func(q window.Query, span window.Span) window.Answer {
		q.Span = span
		a, err := db.Query(context.Background(), q)
		if err != nil {
			t.Fatalf("Query(%+v): %v", q, err)
		}
		return a
	}
	x := WindowsQuery{Name: sel.Name(), Labels: lists.Map(sel.Conditions(), func(c window.Condition) LabelCondition { return c }), Query: q}
	for _, shift := range []int64{-700, 0, 0, 3, 45} {
		x.Windows = append(x.Windows, window.Span{From: q.Span.From + shift, To: q.Span.To + shift})
	}
	sameNumbers(t, db, x)
	sameCounts(t, db, x)
	samePresence(t, db, x)
	got := queryWindows(t, db, x)
	for i, w := range x.Windows {
		stored, want := got.Windows[i], query(q, w)
		results := slices.DeleteFunc(slices.Clone(got.Results), func(r window.Result) bool { return r.Span != stored.Outer })
		for k := range min(len(results), len(want.Results)) { // the units of got are those of all windows
			if isSubset(want.Results[k].Units, results[k].Units) {
				results[k].Units = want.Results[k].Units
			}
		}
		if stored.Outer != want.Span && !want.Span.Empty() || len(results)+len(want.Results) > 0 && !reflect.DeepEqual(results, want.Results) {
			t.Fatalf("QueryWindows(%+v) has %+v in %+v, want %+v", x, results, stored, want)
		}
		if in := stored.Inner; !in.Empty() && (in.From < w.From || in.To > w.To || query(q, in).Span != in) {
			t.Fatalf("QueryWindows(%+v): %v is not whole buckets within %v", x, in, w)
		}
	}

	// Repeat without estimates, and with the nodes as a predicate.
	want := query(q, q.Span)
	matcher, _ := q.NodeMatcher() // the query is already validated
	x.Windows, x.Query = []window.Span{q.Span}, window.Query{GroupBy: q.GroupBy, ByNode: q.ByNode}
	if !matcher.All() {
		x.Node = matcher.Match
	}
	sameNumbers(t, db, x)
	if got = queryWindows(t, db, x); got.Span != want.Span && !want.Span.Empty() {
		// The query read fleet rows, which are retained in finer buckets.
		x.Windows[0] = want.Span
		got, want.Completeness = queryWindows(t, db, x), nil
	}
	for i, r := range want.Results {
		want.Results[i] = window.Result{Labels: r.Labels, Node: r.Node, Span: r.Span, Count: r.Count, Nodes: r.Nodes, Units: r.Units}
	}
	if len(got.Results)+len(want.Results) > 0 && !reflect.DeepEqual(got.Results, want.Results) {
		t.Fatalf("QueryWindows(%+v) of the nodes of %+v counts %+v, want %+v", x, q, got.Results, want.Results)
	}
	if g, w := got.Completeness, want.Completeness; w != nil && (g == nil || g.Before == w.Before && toBriefCompleteness(g) != toBriefCompleteness(w)) {
		t.Fatalf("QueryWindows(%+v) has the completeness %+v, want %+v", x, g, w)
	}
}

func isSubset(some, all []string) bool {
	return !slices.ContainsFunc(some, func(s string) bool { return !slices.Contains(all, s) })
}

type briefCompleteness struct {
	reported, expected, missing int
	names                       string
}

func toBriefCompleteness(c *window.Completeness) briefCompleteness {
	b := briefCompleteness{reported: c.Reported, expected: c.Expected, missing: c.Missing}
	for _, n := range c.MissingNodes {
		b.names += n.Node + " "
	}
	return b
}

func TestQueryWindows_PredicateOfAllNodesReadsTheFleet(t *testing.T) {
	db, start := newDB(t), epoch.Unix()
	mustApply(t, db, batches(2, epoch.UnixMilli(), batch(1, 1, epoch.UnixMilli(),
		newDelta("m", "a", start, 1), newDelta("m", "b", start, 2), newDelta("m", "d", start, 2), newDelta("m", "gone", start-6000, 3), newDelta("other", "c", start, 4))))
	mustFlush(t, db)
	f := func(rows int, count uint64, nodes ...string) {
		t.Helper()
		got := queryWindows(t, db, WindowsQuery{
			Name: "m", Node: func(id string) bool { return slices.Contains(nodes, id) }, Windows: []window.Span{{From: start, To: start + 10}},
		})
		if got.BucketsMerged != rows || got.Count() != count {
			t.Errorf("nodes %v: %d values from %d rows, want %d from %d", nodes, got.Count(), got.BucketsMerged, count, rows)
		}
	}
	f(2, 2, "a", "c", "d")
	f(1, 3, "a", "b", "d")
}

func TestQueryWindows_CountsDeclareTheirNodeSets(t *testing.T) {
	db := newDB(t)
	q := WindowsQuery{Name: "m"}
	var deltas []Delta
	for i := range int64(maxSweptWindows) {
		start := epoch.Unix() - 10*(maxSweptWindows-i)
		deltas = append(deltas, newDelta("m", "a", start, 1))
		q.Windows = append(q.Windows, window.Span{From: start, To: start + 10})
	}
	mustApply(t, db, batches(2, epoch.UnixMilli(), batch(1, 1, epoch.UnixMilli(), deltas...)))

	budget := querymem.New(querymem.Limits{}, nil)
	ctx, account := budget.Open(t.Context())
	defer account.Shrink(0)
	if err := db.QueryWindows(ctx, q, func(WindowsPart) error { return nil }); err != nil {
		t.Fatal(err)
	}

	// Declaring a need again adds nothing.
	before := budget.Stats()
	if err := account.Need(querymem.Sketches, maxSweptWindows, 512); err != nil || !slices.Equal(budget.Stats(), before) {
		t.Errorf("with 512 bytes for each window, the budget has %+v, %v; want the query's %+v", budget.Stats(), err, before)
	}
}
