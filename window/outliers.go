package window

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Limits of OutliersQuery.Top.
const (
	DefaultOutliers = 10
	MaxOutliers     = 10_000
)

// OutliersQuery asks which nodes move the median of all the most.
type OutliersQuery struct {
	// Query names the metric, the window, the nodes that are all, and how fresh
	// the answer must be. Nothing else of it may be set.
	Query
	// Top is how many nodes are told. Zero means DefaultOutliers.
	Top int
	// MinCount leaves out nodes with fewer values: they are not ranked, and do
	// not count for the spread of nodes. They stay part of all.
	MinCount uint64
}

// Check is Query.Check, and names top, by, step, quantiles and vote too.
func (q OutliersQuery) Check(now time.Time, base Width) (OutliersQuery, error) {
	switch {
	case q.ByNode:
		return OutliersQuery{}, badInput("by", ReasonConflict, "outliers are nodes already")
	case q.Step != 0:
		return OutliersQuery{}, badInput("step", ReasonConflict, "outliers are those of one window")
	case len(q.GroupBy) > 0:
		return OutliersQuery{}, badInput("group_by", ReasonConflict, "outliers are those of all metrics together")
	case len(q.Quantiles)+len(q.Counts)+len(q.Stats)+len(q.Edges)+q.Bins > 0:
		return OutliersQuery{}, badInput("quantiles", ReasonConflict, "outliers are those of the median and of nothing else")
	case q.Weighs():
		return OutliersQuery{}, badInput("vote", ReasonConflict, "outliers are those of the median in which each value has one vote")
	case q.Top == 0:
		q.Top = DefaultOutliers
	}
	if q.Top < 1 || q.Top > MaxOutliers {
		e := badInput("top", ReasonRange, "%d is not from 1 to %d", q.Top, MaxOutliers)
		e.Limit = fmt.Sprintf("1 to %d", MaxOutliers)
		return OutliersQuery{}, e
	}
	var err error
	q.Query, err = q.Query.Check(now, base)
	q.Quantiles = nil
	return q, err
}

// Outliers is what an OutliersQuery is answered with.
type Outliers struct {
	// Metric to BucketsMerged are as in an Answer.
	Metric        Metric
	Asked, Span   Span
	Read          Read
	AppliedIndex  uint64
	BucketsMerged int

	// Nodes is how many nodes have values in the window, Ranked how many of them
	// at least MinCount. Count is the number of values of all nodes. Nodes is 0
	// where there is no data; nothing below is set then.
	Nodes, Ranked int
	Count         uint64
	// Median is that of the values of all nodes.
	Median sketch.Estimate
	// NodeMedian is the median of the medians of the ranked nodes, each counted
	// once, and MAD the median of their absolute distances from it: what a usual
	// node is, and how far from it usual nodes are. Both are NaN where no node is
	// ranked.
	NodeMedian, MAD Interval
	// List is the ranked nodes that move Median the most, at most Top.
	List []Outlier
	// Resolutions is as in a Result, for the values of all nodes. The medians of the ranked
	// nodes count as intervals of the answer.
	Resolutions []sketch.Resolution
	// Unmatched is as in an Answer. It is also set where there is no data.
	Unmatched []NodeMatch
}

// Outlier is a node, and what the median of all is without it.
type Outlier struct {
	Node  string
	Count uint64
	// Share is Count by the count of all.
	Share float64
	// Median is the node's own.
	Median sketch.Estimate
	// Without is the median of all the others, computed from their stored
	// sketches as if the node had never been. It is Empty when there are none.
	Without sketch.Estimate
	// Shift is the median of all minus Without: how far the node moves it. It is
	// NaN when there are no others.
	Shift Interval
	// Distance is |Median - NodeMedian| / MAD, from the values of the three: a
	// score without bounds. It is 0 for a median equal to NodeMedian and +Inf for
	// any other where MAD is 0.
	Distance float64
}

// Interval is a number with the interval that is certain to hold it, rounded
// outward: an end is infinite where it is open, and beyond the largest float64.
type Interval struct{ Value, Lower, Upper float64 }

// noInterval stands for a number that is not defined.
func noInterval() Interval { return Interval{math.NaN(), math.NaN(), math.NaN()} }

// Defined reports whether there is a number.
func (i Interval) Defined() bool { return !math.IsNaN(i.Value) }

// Rounded writes the number and the ends of its interval for people, see
// sketch.Number.Within.
func (i Interval) Rounded() []string {
	value, err1 := sketch.Float(i.Value)
	lower, err2 := sketch.Float(i.Lower)
	upper, err3 := sketch.Float(i.Upper)
	if errors.Join(err1, err2, err3) != nil { // infinite
		return []string{fmt.Sprint(i.Value), fmt.Sprint(i.Lower), fmt.Sprint(i.Upper)}
	}
	return []string{value.Within(lower, upper), lower.Rounded(-1), upper.Rounded(1)}
}

// minus returns a-b whatever the two are within their intervals.
func minus(a, b sketch.Estimate) Interval {
	if a.Empty || b.Empty {
		return noInterval()
	}
	value, _, _ := sketch.Difference(a.Value, b.Value)
	_, lower, _ := sketch.Difference(a.Lower, b.Upper)
	_, _, upper := sketch.Difference(a.Upper, b.Lower)
	if a.OpenBelow || b.OpenAbove {
		lower = math.Inf(-1)
	}
	if a.OpenAbove || b.OpenBelow {
		upper = math.Inf(1)
	}
	return Interval{value, lower, upper}
}

// away returns |a-b| whatever the two are within their intervals.
func away(a, b sketch.Estimate) Interval {
	d := minus(a, b)
	return Interval{math.Abs(d.Value), max(0, d.Lower, -d.Upper), max(-d.Lower, d.Upper)}
}

// FindOutliers ranks nodes by how far they move the median of all, given their
// sketches of the given precision, which it does not change: by the value of
// Shift without its sign, then by name. It fills in Nodes and what follows.
func FindOutliers(q OutliersQuery, precision int, nodes []string, parts []*sketch.Sketch) Outliers {
	return RankOutliers(q, nodes, sketch.NewEnsemble(precision, parts))
}

// RankOutliers is FindOutliers for an ensemble with a part for each node. What it holds of
// a node that is not listed is its median.
func RankOutliers(q OutliersQuery, nodes []string, e *sketch.Ensemble) Outliers {
	all := e.All()
	o := Outliers{Nodes: len(nodes), Count: all.Count(), Median: all.Median(), NodeMedian: noInterval(), MAD: noInterval()}
	if len(nodes) == 0 {
		return o
	}
	precision := all.Sketch().Precision()
	resolutions, limit := coarseResolutions(all, precision), wideLimit(precision)
	var medians []sketch.Estimate
	for i, node := range nodes {
		others, p := e.Without(i), e.LeftOut()
		if p.Count() < q.MinCount {
			continue
		}
		n := Outlier{Node: node, Count: p.Count(), Share: float64(p.Count()) / float64(o.Count), Median: p.Median(), Without: others.Median()}
		n.Shift = minus(o.Median, n.Without)
		medians = append(medians, n.Median)
		if o.List = append(o.List, n); len(o.List)/2 >= q.Top {
			o.cut(q.Top)
		}
	}
	o.Ranked = len(medians)
	o.cut(q.Top)
	o.List = slices.Clone(o.List)
	o.spread(medians)
	if limit.exceededBy(o.Median) || slices.ContainsFunc(medians, limit.exceededBy) ||
		slices.ContainsFunc(o.List, func(n Outlier) bool { return limit.exceededBy(n.Without) }) {
		o.Resolutions = resolutions
	}
	return o
}

// cut leaves so many nodes at most in the list, in order.
func (o *Outliers) cut(top int) {
	slices.SortFunc(o.List, func(a, b Outlier) int {
		x, y := math.Abs(a.Shift.Value), math.Abs(b.Shift.Value)
		return cmp.Or(cmp.Compare(y, x), strings.Compare(a.Node, b.Node))
	})
	o.List = o.List[:min(len(o.List), top)]
}

// spread sets NodeMedian, MAD, and the distances of the nodes in the list.
func (o *Outliers) spread(medians []sketch.Estimate) {
	if len(medians) == 0 {
		return
	}
	middle := middleOf(medians)
	distances := make([]Interval, len(medians))
	for i, m := range medians {
		distances[i] = away(m, middle)
	}
	o.NodeMedian = minus(middle, sketch.Estimate{})
	o.MAD = middleInterval(distances)
	for i := range o.List {
		n := &o.List[i]
		switch d := away(n.Median, middle).Value; {
		case d == 0:
		case o.MAD.Value == 0:
			n.Distance = math.Inf(1)
		default:
			n.Distance = d / o.MAD.Value
		}
	}
}

// middleOf returns the median of numbers that are known by their intervals. The
// median is monotone in each: the median of the lower ends is a lower bound.
func middleOf(es []sketch.Estimate) sketch.Estimate {
	end := func(of func(sketch.Estimate) sketch.Number) sketch.Estimate {
		s := make([]sketch.Number, len(es))
		for i, e := range es {
			s[i] = of(e)
		}
		slices.SortFunc(s, sketch.Number.Cmp)
		return sketch.Mean(s[(len(s)-1)/2], s[len(s)/2])
	}
	e := sketch.Estimate{
		Value: end(func(e sketch.Estimate) sketch.Number { return e.Value }).Value,
		Lower: end(func(e sketch.Estimate) sketch.Number { return e.Lower }).Lower,
		Upper: end(func(e sketch.Estimate) sketch.Number { return e.Upper }).Upper,
	}
	var below, above int
	for _, x := range es {
		if x.OpenBelow {
			below++
		}
		if x.OpenAbove {
			above++
		}
	}
	// Open ends sort outermost, so they reach the middle if they are half of all.
	e.OpenBelow, e.OpenAbove = 2*below >= len(es), 2*above >= len(es)
	return e
}

// middleInterval is middleOf for intervals.
func middleInterval(is []Interval) Interval {
	end := func(of func(Interval) float64) (low, high float64) {
		s := make([]float64, len(is))
		for i, x := range is {
			s[i] = of(x)
		}
		slices.Sort(s)
		return s[(len(s)-1)/2], s[len(s)/2]
	}
	var m Interval
	low, high := end(func(i Interval) float64 { return i.Value })
	m.Value = low/2 + high/2
	if low, high = end(func(i Interval) float64 { return i.Lower }); low == high {
		m.Lower = low
	} else {
		m.Lower = max(low, math.Nextafter(low/2+high/2, math.Inf(-1))) // two roundings of half an ulp at most
	}
	if low, high = end(func(i Interval) float64 { return i.Upper }); low == high {
		m.Upper = low
	} else {
		m.Upper = min(high, math.Nextafter(low/2+high/2, math.Inf(1)))
	}
	return m
}
