package window

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// exactNumber returns n without rounding.
func exactNumber(n sketch.Number) *big.Float {
	z := new(big.Float).SetPrec(4400)
	if v, ok := n.Int64(); ok {
		return z.SetInt64(v)
	}
	return z.SetFloat64(n.Float64())
}

// exactMedian returns the median of exact numbers.
func exactMedian(vs []*big.Float) *big.Float {
	vs = slices.SortedFunc(slices.Values(vs), (*big.Float).Cmp)
	z := new(big.Float).SetPrec(4400).Add(vs[(len(vs)-1)/2], vs[len(vs)/2])
	return z.Quo(z, big.NewFloat(2))
}

func (i Interval) contains(x *big.Float) bool {
	return big.NewFloat(i.Lower).Cmp(x) <= 0 && big.NewFloat(i.Upper).Cmp(x) >= 0
}

// Every interval in the result contains the exact value, computed from the sorted values.
func TestRankOutliers_IntervalsContainExactValues(t *testing.T) {
	value := rapid.OneOf(rapid.Float64Range(-100, 100), rapid.Float64(), rapid.Custom(func(t *rapid.T) float64 {
		return float64(rapid.Int64Range(-50, 5000).Draw(t, "integer"))
	}))
	rapid.Check(t, func(t *rapid.T) {
		var names []string
		var parts []*sketch.Sketch
		values := map[string][]*big.Float{}
		for i := range rapid.IntRange(1, 7).Draw(t, "nodes") {
			id, s := fmt.Sprint("node-", i), sketch.New(7)
			for _, v := range rapid.SliceOfN(value, 1, 30).Draw(t, id) {
				if err := s.Add(v); err != nil {
					t.Fatal(err)
				}
				values[id] = append(values[id], new(big.Float).SetPrec(4400).SetFloat64(v))
			}
			names, parts = append(names, id), append(parts, s)
		}
		q := OutliersQuery{Top: rapid.IntRange(1, 8).Draw(t, "top"), MinCount: rapid.Uint64Range(0, 10).Draw(t, "min count")}
		o := findOutliers(q, 7, names, parts)
		checkOutliers(t, q, o, values)
	})
}

type fatalReporter interface {
	Helper()
	Fatalf(string, ...any)
}

// checkOutliers compares a result with the exact statistics of each node's values.
func checkOutliers(t fatalReporter, q OutliersQuery, o Outliers, values map[string][]*big.Float) {
	t.Helper()
	var all, medians []*big.Float
	others := map[string][]*big.Float{}
	for id, vs := range values {
		all = append(all, vs...)
		if uint64(len(vs)) >= q.MinCount {
			medians = append(medians, exactMedian(vs))
		}
		for other := range values {
			if other != id {
				others[other] = append(others[other], vs...)
			}
		}
	}
	if o.Nodes != len(values) || o.Ranked != len(medians) || o.Count != uint64(len(all)) || len(o.List) != min(q.Top, len(medians)) {
		t.Fatalf("%d nodes, %d ranked, %d values, %d listed; want %d, %d, %d", o.Nodes, o.Ranked, o.Count, len(o.List), len(values), len(medians), len(all))
	}
	checkContains := func(description string, e sketch.Estimate, truth *big.Float) {
		t.Helper()
		if exactNumber(e.Lower).Cmp(truth) > 0 || exactNumber(e.Upper).Cmp(truth) < 0 {
			t.Fatalf("%s = %+v does not contain %v", description, e, truth)
		}
	}
	median := exactMedian(all)
	checkContains("median", o.Median, median)
	if len(medians) > 0 {
		middle := exactMedian(medians)
		var distances []*big.Float
		for _, m := range medians {
			d := new(big.Float).SetPrec(4400).Sub(m, middle)
			distances = append(distances, d.Abs(d))
		}
		if !o.NodeMedian.contains(middle) || !o.MAD.contains(exactMedian(distances)) {
			t.Fatalf("node median %+v and MAD %+v do not contain %v and %v", o.NodeMedian, o.MAD, middle, exactMedian(distances))
		}
	} else if o.NodeMedian.Defined() || o.MAD.Defined() {
		t.Fatalf("without ranked nodes the node median is %+v, the MAD %+v", o.NodeMedian, o.MAD)
	}
	for i, n := range o.List {
		vs, rest := values[n.Node], others[n.Node]
		if n.Count != uint64(len(vs)) || n.Share != float64(len(vs))/float64(len(all)) {
			t.Fatalf("%s has %d values, share %v", n.Node, n.Count, n.Share)
		}
		checkContains(n.Node, n.Median, exactMedian(vs))
		if math.IsNaN(n.Gap) || math.IsInf(n.Gap, 0) {
			t.Fatalf("%s has the gap %v, want a finite one", n.Node, n.Gap)
		}
		if n.Without.Empty != (len(rest) == 0) || n.Without.Empty == n.Shift.Defined() {
			t.Fatalf("%s: without %+v, shift %+v", n.Node, n.Without, n.Shift)
		}
		if len(rest) > 0 {
			without := exactMedian(rest)
			checkContains("without "+n.Node, n.Without, without)
			if shift := new(big.Float).SetPrec(4400).Sub(median, without); !n.Shift.contains(shift) {
				t.Fatalf("%s: shift %+v does not contain %v", n.Node, n.Shift, shift)
			}
		}
		if i > 0 {
			if before, now := math.Abs(o.List[i-1].Gap), math.Abs(n.Gap); before < now {
				t.Fatalf("%s (%v) is listed before %s (%v)", o.List[i-1].Node, before, n.Node, now)
			}
		}
	}
}

func TestRankOutliers_BreaksTiesByName(t *testing.T) {
	names := []string{"c", "a", "b", "d"}
	var parts []*sketch.Sketch
	for range names {
		s := sketch.New(7)
		s.AddIntN(5, 10)
		parts = append(parts, s)
	}
	o := findOutliers(OutliersQuery{Top: 3}, 7, names, parts)
	var got string
	for _, n := range o.List {
		got += n.Node
		if n.Shift != (Interval{}) || n.Distance != 0 || n.Gap != 0 {
			t.Errorf("%s: shift %+v, distance %v, gap %v, want 0", n.Node, n.Shift, n.Distance, n.Gap)
		}
	}
	if got != "abc" {
		t.Errorf("order %q, want abc", got)
	}
}

func TestRankOutliers_DistanceInMADs(t *testing.T) {
	var parts []*sketch.Sketch
	for _, v := range []int64{10, 11, 12, 13, 100} {
		s := sketch.New(7)
		s.AddInt(v)
		parts = append(parts, s)
	}
	o := findOutliers(OutliersQuery{Top: 5}, 7, []string{"a", "b", "c", "d", "e"}, parts)
	if o.NodeMedian != (Interval{12, 12, 12}) || o.MAD != (Interval{1, 1, 1}) {
		t.Errorf("node median %+v, MAD %+v, want 12 and 1", o.NodeMedian, o.MAD)
	}
	want := map[string]float64{"a": 2, "b": 1, "c": 0, "d": 1, "e": 88}
	for _, n := range o.List {
		if n.Distance != want[n.Node] {
			t.Errorf("%s is %v MADs away, want %v", n.Node, n.Distance, want[n.Node])
		}
	}
	// If most nodes have the same median, the MAD is 0 and the distance of the other nodes is
	// infinite.
	o = findOutliers(OutliersQuery{Top: 3}, 7, []string{"a", "b", "e"}, []*sketch.Sketch{parts[0], parts[0].Clone(), parts[4]})
	if far := o.List[slices.IndexFunc(o.List, func(n Outlier) bool { return n.Node == "e" })]; !math.IsInf(far.Distance, 1) {
		t.Errorf("distance %v with a MAD of 0, want infinite", far.Distance)
	}
}

func TestOutliersQuery_Check(t *testing.T) {
	now := time.Unix(1795428000, 0)
	f := func(field string, q OutliersQuery) {
		t.Helper()
		_, err := q.Check(now, TenSeconds)
		var in *InputError
		if !errors.As(err, &in) || in.Field != field {
			t.Errorf("Check(%+v) = %v, want the field %s", q, err, field)
		}
	}
	f("top", OutliersQuery{Query: Query{Metric: "m"}, Top: -1})
	f("top", OutliersQuery{Query: Query{Metric: "m"}, Top: MaxOutliers + 1})
	f("by", OutliersQuery{Query: Query{Metric: "m", ByNode: true}})
	f("step", OutliersQuery{Query: Query{Metric: "m", Step: time.Minute}})
	f("quantiles", OutliersQuery{Query: Query{Metric: "m", Quantiles: []float64{0.5}}})
	f("metric", OutliersQuery{})
	q, err := OutliersQuery{Query: Query{Metric: "m"}}.Check(now, TenSeconds)
	if err != nil || q.Top != DefaultOutliers || len(q.Quantiles) > 0 {
		t.Errorf("Check: %+v, %v", q, err)
	}
}

// findOutliers returns the result of RankOutliers with its list. parts[i] is the sketch of nodes[i].
func findOutliers(q OutliersQuery, precision int, nodes []string, parts []*sketch.Sketch) Outliers {
	o, list := RankOutliers(q, nodes, sketch.NewEnsemble(precision, parts))
	for _, n := range list {
		o.List = append(o.List, *n)
	}
	return o
}
