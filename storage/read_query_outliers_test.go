package storage

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// nodeSketches returns the sketch of each selected node, computed from all deltas, and the retained
// span.
func (m *tierModel) nodeSketches(q window.Query) (ids []string, parts []*sketch.Sketch, span window.Span) {
	groups, _, _ := m.selectDeltas(q)
	facts, finest := groups[""], m.finestOf(q, false)
	ever := window.Span{From: window.MaxTime, To: window.MinTime}
	for _, f := range facts {
		if !m.expired(f.metric, "", false) {
			ever.From, ever.To = min(ever.From, f.start), max(ever.To, f.start+10)
		}
	}
	if !q.Span.IsAll() {
		span = m.outward(q.Span, m.kept.nodeRows, finest)
	} else if ever.From < ever.To {
		span = m.outward(ever, m.kept.nodeRows, finest)
	}
	byID := map[string]*sketch.Sketch{}
	for _, f := range facts {
		if span.Empty() || !span.Contains(f.start) {
			continue
		}
		if byID[f.node] == nil {
			byID[f.node] = sketch.New(testPrecision)
		}
		byID[f.node].Merge(f.sketch())
	}
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		ids, parts = append(ids, id), append(parts, byID[id])
	}
	return ids, parts, span
}

// outliers runs an outlier query and compares it with the model.
func (m *tierMachine) outliers(q window.Query) {
	q = window.Query{Metric: q.Metric, Span: q.Span, Nodes: q.Nodes, Exclude: q.Exclude, Read: q.Read}
	o, err := window.OutliersQuery{Query: q, Top: 3, MinCount: rapid.Uint64Range(0, 5).Draw(m.t, "min count")}.Check(epoch, window.TenSeconds)
	if err != nil {
		m.t.Fatal(err)
	}
	got, err := outliersOf(m.db, o)
	if errors.Is(err, window.ErrUnknownMetric) {
		return
	}
	if err != nil {
		m.t.Fatalf("Outliers(%+v): %v", o, err)
	}
	ids, parts, span := m.nodeSketches(q)
	want, list := window.RankOutliers(o, ids, sketch.NewEnsemble(testPrecision, parts))
	for _, n := range list {
		want.List = append(want.List, *n)
	}
	want.Metric, want.Asked, want.Span, want.Read, want.AppliedIndex = o.Metric, o.Span, span, o.Read, m.index
	byNode := o.Query
	byNode.ByNode = true
	answer, err := m.expectedResult(byNode)
	if err != nil {
		m.t.Fatalf("Outliers(%+v) succeeded, want %v", o, err)
	}
	got.BucketsMerged = 0
	got.Warnings = withoutWidening(got.Warnings)
	want.AllUnits, want.ExpiredBefore = answer.AllUnits(), answer.ExpiredBefore
	if got.ExpiredBefore > want.ExpiredBefore && m.removalExplainsExpiry(byNode, got.ExpiredBefore) {
		want.ExpiredBefore = got.ExpiredBefore
	}
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", want) { // compare as text, so that NaN equals NaN
		m.t.Fatalf("Outliers(%+v) at clock %d, kept %v\n got %+v\nwant %+v", o, m.clockMs/1000, m.kept, got, want)
	}
}

// The median without a node equals the median of a query for all other nodes.
func TestOutliers_WithoutMatchesTheOtherNodes(t *testing.T) {
	db := newDB(t)
	const nodes = 60
	var deltas []Delta
	for n := range nodes {
		for b := range 3 {
			var values []int64
			for i := range 1 + n%7*5 {
				values = append(values, int64(n*n*10+i*b))
			}
			deltas = append(deltas, newDelta("m", fmt.Sprintf("node-%d", n), int64(b)*10, values...))
		}
	}
	check := func() {
		t.Helper()
		o, err := window.OutliersQuery{Query: window.Query{Metric: "m", Span: spanOf(0, 20)}, Top: nodes}.Check(epoch, window.TenSeconds)
		if err != nil {
			t.Fatal(err)
		}
		got, err := outliersOf(db, o)
		if err != nil || len(got.List) != nodes || got.Span != spanOf(0, 20) {
			t.Fatalf("Outliers: %d nodes over %v, %v", len(got.List), got.Span, err)
		}
		if all := mustQuery(t, db, window.Query{Metric: "m", Span: spanOf(0, 20)}); all.Results[0].Estimates[0].Estimate != got.Median || all.Count() != got.Count {
			t.Errorf("the median of all is %+v of %d, Query returns %+v", got.Median, got.Count, all.Results)
		}
		for _, n := range got.List {
			var others []string
			for i := range nodes {
				if id := fmt.Sprintf("node-%d", i); id != n.Node {
					others = append(others, id)
				}
			}
			rest := mustQuery(t, db, window.Query{Metric: "m", Span: spanOf(0, 20), Nodes: others}).Results[0]
			own := mustQuery(t, db, window.Query{Metric: "m", Span: spanOf(0, 20), Nodes: []string{n.Node}}).Results[0]
			if rest.Estimates[0].Estimate != n.Without || own.Estimates[0].Estimate != n.Median || own.Count != n.Count {
				t.Errorf("%s: %+v, Query returns %+v and of the others %+v", n.Node, n, own, rest)
			}
		}
	}
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, deltas...)))
	check()
	mustFlush(t, db)
	check()
	none, err := outliersOf(db, window.OutliersQuery{Query: checkedQuery(t, window.Query{Metric: "m", Span: spanOf(100, 200)}), Top: 1})
	if err != nil || none.Nodes != 0 || len(none.List) != 0 {
		t.Errorf("Outliers without data: %+v, %v", none, err)
	}
	if _, err := outliersOf(db, window.OutliersQuery{Query: checkedQuery(t, window.Query{Metric: "x"}), Top: 1}); !errors.Is(err, window.ErrUnknownMetric) {
		t.Errorf("Outliers of an unknown metric: %v", err)
	}
}

func TestOutliers_ReportsDamage(t *testing.T) {
	path := damageFixture(t)
	editRow(t, path, rows.Key{Start: 10, Metric: 0, Node: 3}, flipBit(encode(1)))
	db := mustOpen(t, path, manualFlush(t))
	_, err := outliersOf(db, window.OutliersQuery{Query: checkedQuery(t, window.Query{Metric: "m", Span: spanOf(0, 20)}), Top: 1})
	var damaged *DamagedError
	if !errors.As(err, &damaged) || !strings.Contains(err.Error(), `node "node-3", bucket 10s@1970-01-01T00:00:10Z`) {
		t.Errorf("Outliers = %v, want a DamagedError that names the row", err)
	}
}

// outliersOf returns the ranking of db.Outliers with its list.
func outliersOf(db *DB, q window.OutliersQuery) (window.Outliers, error) {
	ranking, err := db.Outliers(ctx, q)
	return ranking.WithList(), err
}
