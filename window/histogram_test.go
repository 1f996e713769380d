package window

import (
	"fmt"
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// classicSketch returns a classic histogram with the edges 1, 2.5, 5 and 10.
func classicSketch(t *testing.T, counts ...uint64) *sketch.Sketch {
	t.Helper()
	s, err := sketch.Explicit{Edges: []float64{1, 2.5, 5, 10}, Counts: counts}.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// fineSketch returns a sketch of n values that are spread evenly between 2 and 4.
func fineSketch(t *testing.T, n int) *sketch.Sketch {
	t.Helper()
	s := sketch.New(sketch.DefaultPrecision)
	for i := range n {
		if err := s.Add(2 + 2*(float64(i)+0.5)/float64(n)); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func TestDescribe_ClosedBins(t *testing.T) {
	f := func(q Query, s *sketch.Sketch, want string) {
		t.Helper()
		var r Result
		q.Describe(&r, s)
		got := fmt.Sprint(r.Closed, r.Histogram.Edges)
		for _, c := range r.Histogram.Counts {
			got += fmt.Sprint(" ", c.Value)
			if !c.Exact() {
				got += "?"
			}
		}
		if got != want {
			t.Errorf("histogram of %+v = %s, want %s", q, got, want)
		}
	}
	classic := classicSketch(t, 1, 20, 300, 40, 5)
	f(Query{Bins: 20, Closed: ClosedAuto}, classic, "right [1 2.5 5 10] 1 20 300 40 5")
	f(Query{Bins: 2, Closed: ClosedAuto}, classic, "right [2.5 10] 21 340 5")
	f(Query{Bins: 20, Closed: ClosedAuto}, classicSketch(t, 0, 7, 0, 3, 0), "right [1 2.5 5 10] 0 7 0 3 0")
	f(Query{Edges: []sketch.Number{sketch.Int(5)}, Closed: ClosedAuto}, classic, "right [5] 321 45")

	var ints sketch.Sketch
	for v := range int64(5) {
		ints.AddInt(v)
	}
	edges := []sketch.Number{sketch.Int(1), sketch.Int(3)}
	f(Query{Edges: edges, Closed: ClosedAuto}, &ints, "left [1 3] 1 2 2")
	f(Query{Edges: edges, Closed: ClosedRight}, &ints, "right [1 3] 2 2 1")
}

func TestExplain_OnlyWideIntervals(t *testing.T) {
	f := func(name string, q Query, want bool, parts ...*sketch.Sketch) {
		t.Helper()
		acc := sketch.NewAccumulator(sketch.DefaultPrecision)
		for _, p := range parts {
			acc.Merge(p)
		}
		var r Result
		q.Describe(&r, acc)
		r.Explain(acc, sketch.DefaultPrecision)
		if (r.Resolutions != nil) != want {
			t.Errorf("%s: resolutions = %v, want non-nil: %v", name, r.Resolutions, want)
		}
	}
	median, three, five := Query{Quantiles: []float64{0.5}}, sketch.Int(3).Real(), sketch.Int(5).Real()
	fine, few, many := fineSketch(t, 10_000), classicSketch(t, 0, 3, 6, 0, 1), classicSketch(t, 0, 3000, 6000, 0, 0)
	var around sketch.Sketch
	around.AddInt(-1000)
	around.AddInt(-999)
	around.AddInt(1000)
	around.AddInt(1001)
	f("fine", median, false, fine)
	f("fine around zero", median, false, &around)
	f("a few classic values", median, false, fine, few)
	f("the maximum with a few classic values", Query{Quantiles: []float64{1}}, true, fine, few)
	f("the mean with a few classic values", Query{Stats: []Stat{{Kind: Mean}}}, true, fine, few)
	f("a count with a few classic values", Query{Counts: []Range{AtMost(three)}}, false, fine, few)
	f("many classic values", median, true, fine, many)
	f("a count inside a bucket", Query{Counts: []Range{AtMost(three)}}, true, fine, many)
	f("a count at an edge", Query{Counts: []Range{AtMost(five)}}, false, fine, many)
}

func TestRankOutliers_OpenEnds(t *testing.T) {
	parts := []*sketch.Sketch{fineSketch(t, 100), classicSketch(t, 0, 0, 0, 0, 60), classicSketch(t, 0, 0, 0, 0, 10)}
	o := findOutliers(OutliersQuery{Top: 3}, sketch.DefaultPrecision, []string{"fine", "slow", "slower"}, parts)
	if n := o.List[0]; n.Node != "fine" || !n.Without.OpenAbove || !math.IsInf(n.Shift.Lower, -1) || n.Shift.Upper > -6 {
		t.Errorf("first outlier = %+v, want fine with a shift from -inf to at most -6", n)
	}
	if o.NodeMedian.Lower != 10 || !math.IsInf(o.NodeMedian.Upper, 1) || !math.IsInf(o.MAD.Upper, 1) || len(o.Resolutions) != 2 {
		t.Errorf("node median %v, MAD %v, resolutions %v; want both open above, and two resolutions", o.NodeMedian, o.MAD, o.Resolutions)
	}
}

func TestCompleteness_OpenEnds(t *testing.T) {
	s := classicSketch(t, 0, 0, 60, 0, 40)
	byValue, byNode := Completeness{Estimated: 50}, Completeness{Reported: 2, Missing: 1}
	byValue.Bound(s)
	byNode.BoundVotes(sketch.NewMixture(sketch.DefaultPrecision, []*sketch.Sketch{s, classicSketch(t, 0, 0, 6, 0, 4)}, []uint64{1, 1}))
	for _, c := range []Completeness{byValue, byNode} {
		if !c.Bounded || c.OpenBelow || c.Lower.Float64() != 2.5 || !c.OpenAbove {
			t.Errorf("bounds = %+v, want above 2.5", c)
		}
	}
}
