package changes

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// minExplainedTail is the number of values that each period needs for an explanation of its p99.
const minExplainedTail = 300

// IsConfirmed reports whether the merged values of both periods support a shift. all are the shifts of the metric.
//
// A quantile of a histogram is interpolated within its bucket. It therefore jumps if the bucket edges change, or if
// a narrow distribution crosses an edge. So it needs the support of its certified intervals, or that of the mean.
func (s Shift) IsConfirmed(before, after window.Period, all []Shift) bool {
	hasMeanMoved := slices.ContainsFunc(all, func(other Shift) bool {
		return other.Statistic == window.StatisticMean && other.Kind == s.Kind && other.After.Overlaps(s.After)
	})
	if hasMeanMoved {
		return true
	}

	low, high := before, after
	if s.Kind == LastingFall {
		low, high = after, before
	}

	if s.Statistic == window.StatisticMedian {
		return gap(low.Median, high.Median) > 0
	}

	// Adjacent buckets suffice for a tail beyond the median's bucket, because a few slow values need not move the mean.
	isTail := gap(high.Median, high.P99) >= 0
	distance := gap(low.P99, high.P99)
	return distance > 0 || distance == 0 && isTail
}

// gap returns the distance from the interval of low up to that of high. It is negative if they overlap.
func gap(low, high sketch.Estimate) float64 {
	if low.OpenAbove || high.OpenBelow {
		return math.Inf(-1)
	}
	return high.Lower.Float64() - low.Upper.Float64()
}

// QuantileToExplain returns the quantile of the shift. For the mean, it is the p99 if that has enough values and has
// clearly moved further than the median.
func (s Shift) QuantileToExplain(before, after window.Period) float64 {
	movement := func(a, b sketch.Estimate) float64 {
		return math.Abs(math.Log(b.Float64() / a.Float64()))
	}
	isInTail := movement(before.P99, after.P99) > movement(before.Median, after.Median)+math.Log(minFactor)
	hasTail := min(before.Count, after.Count) >= minExplainedTail

	if s.Statistic == window.StatisticP99 || s.Statistic == window.StatisticMean && isInTail && hasTail {
		return 0.99
	}
	return 0.5
}
