package changes

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// minBeyond is the number of values that each period needs beyond a high quantile, as an explanation does.
const minBeyond = 3

// Period describes the merged values before or after a shift.
type Period struct {
	Span      window.Span
	Count     uint64
	Quantiles [len(Quantiles)]sketch.Estimate
	Mean      float64
	AtMost    sketch.Ranks // the number of values up to a threshold, if one was given
}

// Summary returns the figures that a response has.
func (p Period) Summary() window.Period {
	return window.Period{Span: p.Span, Count: p.Count, Median: p.Quantiles[medianIndex], P99: p.Quantiles[p99Index]}
}

// IsConfirmed reports whether the merged values of both periods support a shift.
func (s Shift) IsConfirmed(before, after Period) bool {
	if s.Statistic == window.StatisticMean {
		return !s.hasFineBins
	}

	// The high quantiles of small steps rise with the traffic, and those of the periods do not.
	if s.index != medianIndex {
		isTooSmall := s.Factor != 0 && movement(s.index, before, after)/math.Log(s.Factor) < 0.5
		if isTooSmall || !hasTail(s.index, before, after) {
			return false
		}
	}

	// A quantile of a histogram is interpolated within its bucket. It therefore jumps if the bucket edges change, or
	// if a narrow distribution crosses an edge. So its certified intervals must differ too.
	low, high := before, after
	if s.Kind == LastingFall {
		low, high = after, before
	}

	// Adjacent buckets suffice for a tail beyond the median's bucket, where the mean may show too little.
	isTail := s.index != medianIndex && gap(high.Quantiles[medianIndex], high.Quantiles[s.index]) >= 0
	distance := gap(low.Quantiles[s.index], high.Quantiles[s.index])
	return distance > 0 || distance == 0 && isTail
}

// valueIn returns the shifted statistic of a period.
func (s Shift) valueIn(p Period) float64 {
	if s.Statistic == window.StatisticMean {
		return p.Mean
	}
	return p.Quantiles[s.index].Float64()
}

// IsSharedBy reports whether the shifted statistic of other values has moved at least half as far.
func (s Shift) IsSharedBy(before, after Period) bool { return s.sizeIn(before, after) >= s.size/2 }

// IsSharedByMost is IsSharedBy for the median of the other values, which a few of them cannot move.
func (s Shift) IsSharedByMost(before, after Period) bool {
	return s.ofQuantile(medianIndex).IsSharedBy(before, after)
}

// RemainderIn returns s with the size that it has between the periods of another time. It returns false if that is so
// small that the values have returned.
func (s Shift) RemainderIn(before, after Period) (_ Shift, remains bool) {
	// The median serves periods that are too short for a tail, and the p90 shows an incident that flaps.
	size := max(s.sizeIn(before, after), s.ofQuantile(medianIndex).sizeIn(before, after), s.ofQuantile(p90Index).sizeIn(before, after))
	remains = size >= min(s.size/2, math.Log(maxRemainder))

	s.size = size
	return s, remains
}

func (s Shift) ofQuantile(index int) Shift {
	s.Statistic, s.index = statistics[index].name, index
	return s
}

// sizeIn returns the size that the shift has between two periods, or 0 if they have too few values to tell.
func (s Shift) sizeIn(before, after Period) float64 {
	if before.Count == 0 || after.Count == 0 || s.index > medianIndex && !hasTail(s.index, before, after) {
		return 0
	}
	return s.Kind.direction() * changeOfLevel(s.valueIn(before), s.valueIn(after))
}

// hasTail reports whether both periods have enough values to locate a quantile.
func hasTail(index int, before, after Period) bool {
	return float64(min(before.Count, after.Count))*(1-Quantiles[index]) >= minBeyond
}

// movement returns the logarithm of the ratio of a quantile in both periods. It is NaN if their signs differ.
func movement(index int, before, after Period) float64 {
	return math.Log(after.Quantiles[index].Float64() / before.Quantiles[index].Float64())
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
func (s Shift) QuantileToExplain(before, after Period) float64 {
	if s.Statistic != window.StatisticMean {
		return Quantiles[s.index]
	}

	isInTail := math.Abs(movement(p99Index, before, after)) > math.Abs(movement(medianIndex, before, after))+math.Log(minFactor)
	if isInTail && hasTail(p99Index, before, after) {
		return Quantiles[p99Index]
	}
	return Quantiles[medianIndex]
}
