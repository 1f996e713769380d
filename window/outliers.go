package window

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Limits of OutliersQuery.Top.
const (
	DefaultOutliers = 10
	MaxOutliers     = 10_000
)

// OutliersQuery requests the nodes whose medians lie furthest from that of a typical node.
type OutliersQuery struct {
	// Query selects the metric, the window, the nodes to compare, and the consistency level. A
	// cluster ignores Zone. Check replaces Period by its span in Zone. It rejects quantiles, weighting, groups,
	// steps, Hours, Except, Quarantined, Method, counts, statistics and histograms.
	Query
	// Top is the number of nodes to return. Zero means DefaultOutliers.
	Top int
	// MinCount excludes nodes with fewer values from the ranking, and from NodeMedian and MAD.
	// Their values still count towards the overall median.
	MinCount uint64
}

// Check validates the query and fills in its defaults; see Query.Check. It also validates Top, and
// rejects the Query fields that do not apply to outliers.
func (q OutliersQuery) Check(now time.Time, base Width) (OutliersQuery, error) {
	switch {
	case q.ByNode || q.ByWeekPart():
		return OutliersQuery{}, inputErrorf("by", ReasonConflict, "does not apply to outliers, which are always by node")
	case q.HasSteps():
		return OutliersQuery{}, inputErrorf("step", ReasonConflict, "does not apply to outliers, which cover a single window")
	case len(q.GroupBy) > 0:
		return OutliersQuery{}, inputErrorf("group_by", ReasonConflict, "does not apply to outliers, which merge all selected metrics")
	case len(q.Quantiles)+len(q.Counts)+len(q.Stats)+len(q.Edges)+q.Bins > 0:
		return OutliersQuery{}, inputErrorf("quantiles", ReasonConflict, "does not apply to outliers, which are ranked by the median only")
	case q.OmitsTime():
		return OutliersQuery{}, q.rejectOmittedTime("outliers")
	case q.Weighs():
		return OutliersQuery{}, inputErrorf("vote", ReasonConflict, "does not apply to outliers, where each value has one vote")
	case q.Quarantined:
		return OutliersQuery{}, inputErrorf("quarantined", ReasonConflict, "does not apply to outliers: query such values by node, or release them")
	case q.Method != Linear:
		return OutliersQuery{}, inputErrorf("method", ReasonConflict, "does not apply to outliers, whose medians are interpolated linearly")
	case q.Top == 0:
		q.Top = DefaultOutliers
	}
	if q.Top < 1 || q.Top > MaxOutliers {
		e := inputErrorf("top", ReasonRange, "%d is not between 1 and %d", q.Top, MaxOutliers)
		e.Limit = fmt.Sprintf("1 to %d", MaxOutliers)
		return OutliersQuery{}, e
	}
	var err error
	q.Query, err = q.Query.Check(now, base)
	q.Quantiles = nil
	q.Period = "" // Span has it now
	return q, err
}

// Outliers is the response to an OutliersQuery.
type Outliers struct {
	// The fields from Metric to BucketsMerged have the same meaning as in Answer.
	Metric        Metric
	Asked, Span   Span
	Read          Read
	AppliedIndex  uint64
	BucketsMerged int

	// Nodes is the number of nodes with values in the window, and Ranked the number with at least
	// MinCount values. Count is the number of values of all nodes. If there is no data, Nodes is 0
	// and the statistics below are unset.
	Nodes, Ranked int
	Count         uint64
	// Median is the overall median, of the values of all nodes.
	Median sketch.Estimate
	// NodeMedian is the median of the ranked nodes' medians. MAD is the median absolute deviation
	// of those medians from NodeMedian. Both are NaN if no node is ranked.
	NodeMedian, MAD Interval
	// List holds the first ranked nodes; see Outlier.Gap for their order. OutliersQuery.Top limits its length.
	List []Outlier
	// Resolutions lists how many values, over all nodes, were measured at each scale. It is set
	// only if coarse histograms give one of the computed medians a wide interval.
	Resolutions []sketch.Resolution
	// Unmatched lists the query's node names and patterns that match no node. It is set even if
	// there is no data.
	Unmatched []NodeMatch
	// Warnings and MissingClusters are as in Answer.
	Warnings, MissingClusters []string
	// AllUnits and ExpiredBefore are as in Answer.
	AllUnits      []string
	ExpiredBefore int64
}

// Outlier describes one node and its effect on the overall median.
type Outlier struct {
	Node  string
	Count uint64
	// Share is the node's fraction of all values.
	Share float64
	// Median is the median of this node's values.
	Median sketch.Estimate
	// Without is the median of all other nodes' values, computed from their stored sketches. It is
	// Empty if there are no other nodes.
	Without sketch.Estimate
	// Shift is how far this node moves the overall median: the median with the node, minus the
	// median without it. It is NaN if there are no other nodes.
	Shift Interval
	// Distance is |Median - NodeMedian| / MAD, computed from the estimates; it has no certified
	// interval. It is 0 if Median equals NodeMedian, and otherwise +Inf if MAD is 0.
	Distance float64
	// Gap is how far Median lies above that of the typical node, less a margin for chance. The margin narrows as
	// Count grows, and widens with the number of nodes. Gap is negative for a node below the typical one, and 0 if
	// the margin covers the difference or the node has one value. It has no certified interval.
	//
	// The typical node is the middle one of the ranked nodes, where idle nodes count less than the others.
	// Nodes are listed by descending |Gap|, then by the distance of their mean from the typical mean, and then by name.
	Gap float64
}

// Interval is an estimate with its certified bounds, which are rounded outwards. A bound is
// infinite if it is open or exceeds the float64 range.
type Interval struct{ Value, Lower, Upper float64 }

// undefinedInterval returns the Interval of an undefined quantity, which is all NaN.
func undefinedInterval() Interval { return Interval{math.NaN(), math.NaN(), math.NaN()} }

// Defined reports whether the value is not NaN.
func (i Interval) Defined() bool { return !math.IsNaN(i.Value) }

// Rounded formats the value and its lower and upper bound for display; see sketch.Number.Within.
func (i Interval) Rounded() []string {
	value, err1 := sketch.Float(i.Value)
	lower, err2 := sketch.Float(i.Lower)
	upper, err3 := sketch.Float(i.Upper)
	if errors.Join(err1, err2, err3) != nil { // the value or a bound is not finite
		return []string{fmt.Sprint(i.Value), fmt.Sprint(i.Lower), fmt.Sprint(i.Upper)}
	}
	return []string{value.Within(lower, upper), lower.Rounded(-1), upper.Rounded(1)}
}

// subtractEstimates returns a-b, with bounds that hold for any a and b in their intervals.
func subtractEstimates(a, b sketch.Estimate) Interval {
	if a.Empty || b.Empty {
		return undefinedInterval()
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

// absDifference returns |a-b|, with bounds that hold for any a and b in their intervals.
func absDifference(a, b sketch.Estimate) Interval {
	d := subtractEstimates(a, b)
	return Interval{math.Abs(d.Value), max(0, d.Lower, -d.Upper), max(-d.Lower, d.Upper)}
}

// RankOutliers ranks nodes in the order that Outlier.Gap describes. The ensemble e holds one sketch per
// node. The caller must fill in the result's metadata: the fields from Metric to BucketsMerged, and Unmatched.
//
// It returns pointers to the top nodes instead of filling List, so a large q.Top needs no large block of memory.
func RankOutliers(q OutliersQuery, nodes []string, e *sketch.Ensemble) (_ Outliers, list []*Outlier) {
	all := e.All()
	o := Outliers{Nodes: len(nodes), Count: all.Count(), Median: all.Median(), NodeMedian: undefinedInterval(), MAD: undefinedInterval()}
	if len(nodes) == 0 {
		return o, nil
	}

	fleet := fleetRanges{ensemble: e, nodes: len(nodes), all: all.Sketch(), usualByCount: make(map[uint64][2]float64)}
	precision := fleet.all.Precision()
	resolutions, limit := coarseResolutions(all, precision), intervalWidthLimitFor(precision)

	medians := make([]sketch.Estimate, 0, len(nodes))
	candidates := make([]outlierCandidate, 0, len(nodes))
	for i := range nodes {
		values := e.Part(i)
		if values.Count() < q.MinCount {
			continue
		}

		median := values.Median()
		medians = append(medians, median)

		c := newOutlierCandidate(i, values, median, len(nodes))
		fleet.measureOthers(&c)
		candidates = append(candidates, c)
	}
	o.Ranked = len(candidates)
	sortByGap(candidates, nodes)

	// Ensemble.Without is fast only in the order of the nodes.
	listedByIndex := make([]*Outlier, len(nodes))
	for _, c := range candidates[:min(len(candidates), q.Top)] {
		listedByIndex[c.index] = &Outlier{Node: nodes[c.index], Gap: c.gap}
		list = append(list, listedByIndex[c.index])
	}
	for i, n := range listedByIndex {
		if n == nil {
			continue
		}
		n.Without = e.Without(i).Median()
		n.Shift = subtractEstimates(o.Median, n.Without)

		values := e.Part(i)
		n.Count = values.Count()
		n.Share = float64(n.Count) / float64(o.Count)
		n.Median = values.Median()
	}

	o.setMedianAndMAD(medians, list)
	if limit.isExceededBy(o.Median) || slices.ContainsFunc(medians, limit.isExceededBy) ||
		slices.ContainsFunc(list, func(n *Outlier) bool { return limit.isExceededBy(n.Without) }) {
		o.Resolutions = resolutions
	}
	return o, list
}

// setMedianAndMAD sets NodeMedian, MAD, and the Distance of each listed node.
func (o *Outliers) setMedianAndMAD(medians []sketch.Estimate, list []*Outlier) {
	if len(medians) == 0 {
		return
	}
	middle := medianOfEstimates(medians)
	distances := make([]Interval, len(medians))
	for i, m := range medians {
		distances[i] = absDifference(m, middle)
	}
	o.NodeMedian = subtractEstimates(middle, sketch.Estimate{})
	o.MAD = medianOfIntervals(distances)
	for _, n := range list {
		switch d := absDifference(n.Median, middle).Value; {
		case d == 0:
		case o.MAD.Value == 0:
			n.Distance = math.Inf(1)
		default:
			n.Distance = d / o.MAD.Value
		}
	}
}

// medianOfEstimates returns the median of uncertain numbers. The median is monotone in each number,
// so the median of the lower bounds is a lower bound, and likewise for the upper.
func medianOfEstimates(es []sketch.Estimate) sketch.Estimate {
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
	// The median has no lower bound if at least half of the estimates have none. The same holds for
	// the upper bound.
	e.OpenBelow, e.OpenAbove = 2*below >= len(es), 2*above >= len(es)
	return e
}

// medianOfIntervals returns the median of the values, of the lower bounds and of the upper bounds.
// The bounds are rounded outwards.
func medianOfIntervals(is []Interval) Interval {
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
		// The average may have been rounded up by one ulp, so step down to keep it a lower bound.
		m.Lower = max(low, math.Nextafter(low/2+high/2, math.Inf(-1)))
	}
	if low, high = end(func(i Interval) float64 { return i.Upper }); low == high {
		m.Upper = low
	} else {
		m.Upper = min(high, math.Nextafter(low/2+high/2, math.Inf(1)))
	}
	return m
}
