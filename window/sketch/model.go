package sketch

import (
	"math"
	"math/big"
)

// The estimates of a layered sketch assume a distribution of the values within each bin and range.
// Nothing in this file affects an interval. To give the same bits on every machine, each product is
// rounded before it is added, and no machine-dependent function of package math is used.

// binDistribution is the assumed distribution of the values within one bin. If the bin's two ends
// are equal, all values lie at that point.
type binDistribution struct {
	from, to float64
	count    uint64

	// If logOfEndRatio is 0, the values are spread on a linear axis, and otherwise on a logarithmic
	// one. Across the bin, their density rises from 1-densitySlope to 1+densitySlope.
	logOfLowerEnd, logOfEndRatio, densitySlope float64
}

// pointDistribution assumes that all values are equal.
func pointDistribution(value float64, count uint64) binDistribution {
	return binDistribution{from: value, to: value, count: count}
}

// assumedFiniteEnds replaces the infinite edges of an explicit bucket, as Prometheus does. A bucket
// without a lower edge begins at 0. In a bucket without an upper edge, all values lie at the lower
// edge.
func assumedFiniteEnds(low, high float64) (from, to float64) {
	if !isFinite(low) {
		low = min(0, high)
	}
	if !isFinite(high) {
		high = low
	}
	return low, high
}

// distributionOfBin returns the assumed distribution of the values in the bin [l, u]. It makes the
// same assumptions as orderStatInBin. The last two arguments are the counts of the neighbouring
// bins, the one nearer to zero first.
func (s *Sketch) distributionOfBin(l, u float64, count uint64, negative bool, before, after uint64) binDistribution {
	x := binDistribution{from: l, to: u, count: count}
	switch {
	case l == u:
	case s.hasCoarseSourceScale():
		x.useLogarithmicAxis()
		x.densitySlope = densitySlope(count, negative, before, after)
	case isMuchFullerThanNeighbour(count, before, after):
		x.from = min(max(harmonicMean(l, u), l), u)
		x.to = x.from
	}
	return x
}

// distributionOfRange returns the assumed distribution of the values in an explicit bucket. Set
// negative if the sketch has any negative values.
func (e *layerSet) distributionOfRange(r valueRange, negative bool) binDistribution {
	low, high, exclusive := e.ranges.clip(r)
	x := binDistribution{count: r.count}
	switch {
	case !isFinite(low) && !isFinite(high): // the range is unbounded on both sides, so use the mean
		n, exponent := e.sum.big()
		mean, _ := quotient(n, exponent, new(big.Int).SetUint64((&Sketch{layerSet: e}).Count()))
		low = edgeToNumber(mean.Float64()).Float64()
		high = low
	case r.isZeroBucket() && !negative && high > 0:
		low = max(low, 0) // like Prometheus, assume that the zero bucket has no negative values
	case !isFinite(r.high) && exclusive && isFinite(low):
		high = low // ignore the maximum, which may be far from all other values
	}
	if x.from, x.to = assumedFiniteEnds(low, high); !isFinite(r.high) && x.from > 0 {
		x.useLogarithmicAxis() // this is the +Inf bucket, bounded by the sender's minimum and maximum
	}
	return x
}

// useLogarithmicAxis assumes that the bin's values are spread on a logarithmic axis. Both ends of
// the bin must have the same sign.
func (x *binDistribution) useLogarithmicAxis() {
	x.logOfLowerEnd = portableLog(x.from)
	if width := portableLog(x.to) - x.logOfLowerEnd; math.Abs(width) > 0x1p-20 { // a narrower bin is practically linear
		x.logOfEndRatio = width
	}
}

// countUpTo estimates how many of the bin's values are at most v. v must lie strictly inside the
// bin. logV caches the logarithm of v between calls, and starts as NaN.
func (x *binDistribution) countUpTo(v float64, logV *float64) float64 {
	var t float64
	switch width := x.to - x.from; {
	case x.logOfEndRatio != 0:
		if math.IsNaN(*logV) {
			*logV = portableLog(v)
		}
		t = (*logV - x.logOfLowerEnd) / x.logOfEndRatio
	case isFinite(width):
		t = (v - x.from) / width
	default:
		t = (v/2 - x.from/2) / (x.to/2 - x.from/2)
	}
	return float64((t + float64(x.densitySlope*float64(t*(t-1)))) * float64(x.count))
}

// portableLog returns ln |x| for a finite x other than 0, to about 1e-13.
func portableLog(x float64) float64 {
	m, exponent := math.Frexp(math.Abs(x))
	if m < math.Sqrt2/2 {
		m, exponent = 2*m, exponent-1
	}
	z := (m - 1) / (m + 1) // ln m = 2·(z + z³/3 + z⁵/5 + …)
	square, series := float64(z*z), 0.0
	for _, c := range [...]float64{1. / 15, 1. / 13, 1. / 11, 1. / 9, 1. / 7, 1. / 5, 1. / 3, 1} {
		series = float64(series*square) + c
	}
	return float64(2*z*series) + float64(float64(exponent)*math.Ln2)
}

// distributionModel is the assumed distribution of all values of a layered sketch.
type distributionModel struct {
	bins        []binDistribution
	countBelow  uint64            // number of values below all listed bins
	from, to    float64           // the range that the listed bins cover together
	scratchBins []binDistribution // reusable buffer for valueAtRank
}

func (s *distributionModel) add(x binDistribution) {
	if len(s.bins) == 0 || x.from < s.from {
		s.from = x.from
	}
	if len(s.bins) == 0 || x.to > s.to {
		s.to = x.to
	}
	s.bins = append(s.bins, x)
}

// estimateCountUpTo estimates how many values are at most v, as those of whole bins and those of the
// bins that v cuts. If strict is set, it counts only values below v.
func estimateCountUpTo(list []binDistribution, v float64, strict bool) (whole uint64, part float64) {
	logV := math.NaN()
	for i := range list {
		switch x := &list[i]; {
		case v < x.from, v == x.from && (strict || x.from < x.to):
		case v >= x.to:
			whole += x.count
		default:
			part += x.countUpTo(v, &logV)
		}
	}
	return whole, part
}

// valueAtRank estimates the value of the given rank, by binary search in [low, high]. The result is
// the smallest float64 whose cumulative count reaches the rank. It is clamped to that interval.
func (s *distributionModel) valueAtRank(rank, low, high float64) float64 {
	low, high = max(low, min(s.from, high)), min(high, max(s.to, low))
	first, last := floatOrdinal(low), floatOrdinal(high)
	first, last = s.narrowSearch(rank, first, last)
	below, active := s.countBelow, s.bins
	for first < last {
		low, high = floatFromOrdinal(first), floatFromOrdinal(last)
		// Drop the bins outside the remaining interval, so that the total time is linear in the
		// number of bins.
		kept := s.scratchBins[:0]
		for i := range active {
			if x := &active[i]; x.to <= low {
				below += x.count
			} else if x.from <= high {
				kept = append(kept, *x)
			}
		}
		s.scratchBins, active = kept, kept
		middle := first + (last-first)/2
		if whole, part := estimateCountUpTo(active, floatFromOrdinal(middle), false); float64(below+whole)+part >= rank {
			last = middle
		} else {
			first = middle + 1
		}
	}
	return floatFromOrdinal(first)
}

// narrowSearch narrows the search of valueAtRank, if linear interpolation is nearly right. That is so
// for the buckets of one classic histogram.
func (s *distributionModel) narrowSearch(rank float64, first, last uint64) (uint64, uint64) {
	guess, below := s.to, s.countBelow
	for i := range s.bins {
		x := &s.bins[i]
		// Only on a linear axis is the count monotone in every bit, so that all searches agree.
		if x.logOfEndRatio != 0 || x.densitySlope != 0 || i > 0 && x.from < s.bins[i-1].to {
			return first, last
		}
		if float64(below) < rank && rank <= float64(below+x.count) {
			guess = x.from + (x.to-x.from)*(rank-float64(below))/float64(x.count)
		}
		below += x.count
	}
	at := min(max(floatOrdinal(guess), first), last-1)
	for step := uint64(1); first <= at && at < last; step *= 4 {
		if whole, part := estimateCountUpTo(s.bins, floatFromOrdinal(at), false); float64(s.countBelow+whole)+part >= rank {
			last, at = at, at-step
		} else {
			first, at = at+1, at+step
		}
	}
	return first, last
}

// floatOrdinal maps float64 values to integers in the same order.
func floatOrdinal(x float64) uint64 {
	if x < 0 {
		return 1<<63 - math.Float64bits(-x)
	}
	return 1<<63 + math.Float64bits(x+0)
}

func floatFromOrdinal(ordinal uint64) float64 {
	if ordinal < 1<<63 {
		return -math.Float64frombits(1<<63 - ordinal)
	}
	return math.Float64frombits(ordinal - 1<<63)
}
