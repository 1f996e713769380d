package storage

import (
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// fillWeightedResult fills in a weighted result from the model's deltas in its span.
func fillWeightedResult(q window.Query, r *window.Result, facts []modelDelta) *sketch.Mixture {
	byNode := map[string]*sketch.Sketch{}
	for _, f := range facts {
		if !r.Span.Contains(f.start) {
			continue
		}
		if byNode[f.node] == nil {
			byNode[f.node] = sketch.New(testPrecision)
		}
		byNode[f.node].Merge(f.sketch())
	}
	var ids []string
	var parts []*sketch.Sketch
	for id, s := range byNode {
		ids, parts = append(ids, id), append(parts, s)
	}
	return q.Weigh(r, testPrecision, ids, parts)
}

// mixtureOf returns the weighted mixture of the deltas that a query selects in a span.
func mixtureOf(q window.Query, facts []modelDelta, span window.Span, about func(modelDelta) bool) *sketch.Mixture {
	facts = slices.DeleteFunc(slices.Clone(facts), func(f modelDelta) bool { return !about(f) })
	return fillWeightedResult(q, &window.Result{Span: span}, facts)
}

// One node has a hundred times the values of the others, but not a hundred times the weight.
func TestVotes_UnevenNodes(t *testing.T) {
	db := newDB(t)
	var loud []int64
	for i := range int64(300) {
		loud = append(loud, 100+i%3)
	}
	deltas := []Delta{newDelta("m", "loud", 0, loud...), newDelta("m", "b", 0, 1, 2, 3), newDelta("m", "c", 10, 4, 5, 6), newDelta("m", "d", 10, 7, 7, 7)}
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, deltas...)))
	f := func(want, lower, upper float64, q window.Query) {
		t.Helper()
		q.Metric = "m"
		a := mustQuery(t, db, q)
		r := a.Results[0]
		if e := r.Estimates[0]; e.Float64() != want || e.Lower.Float64() != lower || e.Upper.Float64() != upper {
			t.Errorf("Query(%+v) = %+v, want %v in [%v, %v]", q, e, want, lower, upper)
		}
		if r.Votes == nil || r.Votes.Node != "loud" || r.Votes.Pooled[0].Float64() != 101 || a.Vote != q.Vote || a.MaxShare != q.MaxShare {
			t.Errorf("Query(%+v): %+v with votes %+v", q, a, r.Votes)
		}
	}
	for range 2 {
		f(6.5, 6.5, 6.5, window.Query{Vote: window.PerNode})
		f(6.5, 6.5, 6.5, window.Query{MaxShare: 1})
		f(7, 7, 7, window.Query{MaxShare: sketch.Whole * 3 / 10})
		f(101, 101, 101, window.Query{MaxShare: sketch.Whole})
		f(7, 7, 7, window.Query{Vote: window.PerNode, Exclude: []string{"b"}})
		mustFlush(t, db)
	}
	steps := mustQuery(t, db, window.Query{Metric: "m", Vote: window.PerNode, Step: 10 * time.Second}).Results
	if len(steps) != 2 || steps[0].Votes.Node != "loud" || steps[1].Votes.Node != "c" || steps[1].Votes.VoteShare != 0.5 || steps[1].Estimates[0].Float64() != 6.5 {
		t.Errorf("in steps: %+v", steps)
	}
	if a := mustQuery(t, db, window.Query{Metric: "m", Vote: window.PerNode, Nodes: []string{"x*"}}); len(a.Results) != 0 {
		t.Errorf("query without nodes = %+v", a)
	}
}

// With one vote per node, a missing node counts once, however many values it had.
func TestVotes_ReportsMissingNodes(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, newDelta("m", "gone", 0, make([]int64, 5000)...), newDelta("m", "b", 0, 1),
		newDelta("m", "a", 10, 1), newDelta("m", "b", 10, 2, 2, 2), newDelta("m", "c", 10, 3, 3))))
	q := window.Query{Metric: "m", Span: spanOf(10, 20), Vote: window.PerNode}
	c := mustQuery(t, db, q).Completeness
	if c == nil || c.Missing != 1 || c.MissingNodes[0].Node != "gone" || !c.Bounded || c.Lower.Float64() != 1.5 || c.Upper.Float64() != 2.5 {
		t.Errorf("completeness %+v, want one missing and a median from 1.5 to 2.5", c)
	}
	q.Span = spanOf(20, 30)
	if a := mustQuery(t, db, q); len(a.Results) != 0 || a.Completeness == nil || a.Completeness.Missing != 3 || a.Completeness.Bounded {
		t.Errorf("query of an empty window: %+v, completeness %+v", a, a.Completeness)
	}
	q.Vote, q.MaxShare, q.Span = window.PerValue, sketch.Whole/2, spanOf(10, 20)
	if a := mustQuery(t, db, q); a.Completeness != nil {
		t.Errorf("with a cap: completeness %+v", a.Completeness)
	}
}

// The nodes of one window are scanned in batches, and still give one result with all of them.
func TestVotes_CombinesBatchesOfNodes(t *testing.T) {
	const nodes = 5000
	db := newDB(t)
	deltas := []Delta{newDelta("m", "gone", 0, 1)}
	for i := range int64(nodes) {
		deltas = append(deltas, newDelta("m", fmt.Sprint(i), 0, 1), newDelta("m", fmt.Sprint(i), 10, slices.Repeat([]int64{i / 100}, int(1+i%3))...))
	}
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, deltas...)))

	a := mustQuery(t, db, window.Query{Metric: "m", Span: spanOf(10, 20), Vote: window.PerNode})
	if len(a.Results) != 1 || a.Results[0].Nodes != nodes || a.Results[0].Estimates[0].Float64() != 24.5 {
		t.Errorf("results %+v, want one of %d nodes with the median 24.5", a.Results, nodes)
	}
	if c := a.Completeness; c == nil || c.Missing != 1 || !c.Bounded {
		t.Errorf("completeness %+v, want one missing node and a bound", c)
	}
}

func TestVotes_ReportsDamage(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, newDelta("m", "a", 0, 1), Delta{Metric: "m", Node: "b", Start: 0, Count: 1, Sketch: []byte("no sketch")})))
	_, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: "m", Vote: window.PerNode}))
	var damaged *DamagedError
	if !errors.As(err, &damaged) || !strings.Contains(err.Error(), `"b"`) {
		t.Errorf("Query: %v", err)
	}
}

func TestVotes_AreBounded(t *testing.T) {
	db := newDB(t)
	qs := make([]float64, window.MaxQuantiles)
	var deltas []Delta
	for i := range evaluate.MaxVoteQuantiles/len(qs) + 1 {
		deltas = append(deltas, newDelta("m", fmt.Sprint("node-", i), 0, int64(i)))
	}
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, deltas...)))
	_, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: "m", Vote: window.PerNode, Quantiles: qs}))
	var in *window.InputError
	if !errors.As(err, &in) || in.Field != "quantiles" || in.Reason != window.ReasonTooMany {
		t.Errorf("Query: %v", err)
	}
	mustQuery(t, db, window.Query{Metric: "m", Vote: window.PerNode, Quantiles: qs[:900]})
}

// checkVotes compares the median of a random window, with one vote per node, with the sorted
// values. With a maximum share of 1 it must equal the pooled median.
func (c *selectChecker) checkVotes() {
	q := c.draw()
	q.ByNode, q.GroupBy, q.Quantiles, q.Vote = false, nil, nil, window.PerNode
	q = checkedQuery(c, q)
	a := mustQuery(c, c.db, q)
	values := map[string][]sketch.Number{}
	for _, s := range c.matching(q) {
		if inside := s.within(a.Span); len(inside) > 0 {
			values[s.node] = append(values[s.node], inside...)
		}
	}
	if len(a.Results) != min(len(values), 1) {
		c.Fatalf("%+v: %d results of %d nodes", q, len(a.Results), len(values))
	}
	if len(values) == 0 {
		return
	}
	e := a.Results[0].Estimates[0]
	low, high := medianOfVotes(values)
	truth := interpolate(low, high, 0.5)
	if !inInterval(truth, e.Lower, e.Upper) || e.MaxRelativeError > 0.0055 && low.Cmp(sketch.Number{})*high.Cmp(sketch.Number{}) > 0 {
		c.Fatalf("%+v: the median is %v, not %+v", q, truth, e)
	}
	pooled := q
	pooled.Vote, q.Vote, q.MaxShare = window.PerValue, window.PerValue, sketch.Whole
	want, got := mustQuery(c, c.db, pooled).Results[0].Estimates, mustQuery(c, c.db, q).Results[0].Estimates
	if !reflect.DeepEqual(got, want) || !reflect.DeepEqual(a.Results[0].Votes.Pooled, want) {
		c.Fatalf("%+v: with a share of 1 %+v, beside the votes %+v, pooled %+v", q, got, a.Results[0].Votes.Pooled, want)
	}
}

// medianOfVotes returns the values around the exact median with one vote for each
// node.
func medianOfVotes(byNode map[string][]sketch.Number) (low, high sketch.Number) {
	var all []sketch.Number
	for _, vs := range byNode {
		slices.SortFunc(vs, sketch.Number.Cmp)
		all = append(all, vs...)
	}
	slices.SortFunc(all, sketch.Number.Cmp)
	half := big.NewRat(int64(len(byNode)), 2)
	upTo := func(x sketch.Number) int { // compares the weight up to x with one half
		sum := new(big.Rat)
		for _, vs := range byNode {
			n, _ := slices.BinarySearchFunc(vs, x, func(v, x sketch.Number) int { return 2*v.Cmp(x) - 1 })
			sum.Add(sum, big.NewRat(int64(n), int64(len(vs))))
		}
		return sum.Cmp(half)
	}
	i, _ := slices.BinarySearchFunc(all, 0, func(v sketch.Number, _ int) int {
		if upTo(v) < 0 {
			return -1
		}
		return 1
	})
	next := i
	if upTo(all[i]) == 0 {
		for all[next] == all[i] {
			next++
		}
	}
	return all[i], all[next]
}

// BenchmarkVotes compares a weighted query with a query by node, which reads the same rows.
func BenchmarkVotes(b *testing.B) {
	from := time.Unix(0, 0).Add(3*time.Minute + 20*time.Second)
	span := window.Between(from, from.Add(time.Hour))
	for _, nodes := range []int{100, 1000} {
		db := sparseDB(b, nodes, span, 1)
		for _, shape := range []queryShape{
			{"bynode", window.Query{Metric: "latency_us", Span: span, ByNode: true}},
			{"vote", window.Query{Metric: "latency_us", Span: span, Vote: window.PerNode}},
			{"share", window.Query{Metric: "latency_us", Span: span, MaxShare: sketch.Whole / 20}},
		} {
			b.Run(fmt.Sprintf("nodes=%d/%s", nodes, shape.name), func(b *testing.B) { benchShape(b, db, shape.query) })
		}
		_ = db.Kill()
	}
}

// BenchmarkEveryNode measures the queries that read the rows of each node, over 24 hourly buckets. It repeats
// them with a tier of six hours, and reports the size of the wide tiers.
func BenchmarkEveryNode(b *testing.B) {
	const hour, sixHours = int64(window.Hour), 6 * window.Hour
	day := window.Query{Metric: "latency_us", Span: window.Span{From: hour, To: 25 * hour}}

	exclude, byNode, vote := day, day, day
	exclude.Exclude = []string{"node-000007"}
	byNode.ByNode = true
	vote.Vote = window.PerNode

	standard := window.ForeverTiers()
	for _, tiers := range []window.Tiers{standard, slices.Insert(slices.Clone(standard), len(standard)-1, window.Tier{Width: sixHours})} {
		b.Run(fmt.Sprintf("tiers=%d", len(tiers)), func(b *testing.B) {
			db := sparseDBWithTiers(b, tiers, 1000, day.Span, 360)
			for _, shape := range []queryShape{{"all", day}, {"exclude", exclude}, {"bynode", byNode}, {"vote", vote}} {
				b.Run(shape.name, func(b *testing.B) { benchShape(b, db, shape.query) })
			}

			b.Run("exclude-plain", func(b *testing.B) {
				db.subtractionPolicy = neverSubtract
				benchShape(b, db, exclude)
			})
			b.Run("size", func(b *testing.B) {
				for _, tier := range tiers[3:] {
					b.ReportMetric(float64(nodeTableBytes(b, db, tier.Width))/1000, "bytes/node/"+tier.Width.String())
				}
				b.ReportMetric(0, "ns/op")
			})
		})
	}
}

func nodeTableBytes(b *testing.B, db *DB, width window.Width) (sizeBytes int) {
	err := db.file.Read(func(tx *bbolt.Tx) error {
		sizeBytes = tx.Bucket([]byte(rows.NodeTable(width))).Stats().LeafAlloc
		return nil
	})
	if err != nil {
		b.Fatal(err)
	}
	return sizeBytes
}
