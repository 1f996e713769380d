package window

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// wideIntervalBins is the width, in bins of the cluster's precision, above which a certified
// interval counts as wide. A result with a wide interval lists its Resolutions. With a smaller
// number, a few coarse values among many fine ones would be reported too. A larger number would
// hide coarse histograms.
const wideIntervalBins = 3

// Extremes holds the least and the greatest value with their intervals.
type Extremes struct{ Min, Max sketch.Estimate }

// layeredDistribution is a Distribution that also reports the resolutions of its values.
// *sketch.Sketch and *sketch.Accumulator implement it.
type layeredDistribution interface {
	Distribution
	Positions
	ExactExtremes() bool
	Resolutions() []sketch.Resolution
}

// ExtremesOf returns the intervals of the least and the greatest value of d, or nil if
// both are exact.
func ExtremesOf(d Distribution) *Extremes {
	if full, ok := d.(layeredDistribution); ok && full.ExactExtremes() {
		return nil
	}
	least, greatest := d.Quantile(0), d.Quantile(1)
	if least.Empty || least.Exact && greatest.Exact {
		return nil
	}
	return &Extremes{least, greatest}
}

// Explain sets r.Resolutions if r has a wide interval and some values were measured more coarsely
// than precision. r must have been computed from values.
func (r *Result) Explain(values *sketch.Accumulator, precision int) {
	all := coarseResolutions(values, precision)
	if all != nil && r.hasWideInterval(values, intervalWidthLimitFor(precision)) {
		r.Resolutions = all
	}
}

// coarseResolutions returns the resolutions of values, or nil if no sender measured more coarsely
// than precision.
func coarseResolutions(values *sketch.Accumulator, precision int) []sketch.Resolution {
	all := values.Resolutions()
	if !slices.ContainsFunc(all, func(r sketch.Resolution) bool { return r.Explicit || r.Scale < precision }) {
		return nil
	}
	if len(all) == 1 && !all[0].Explicit && values.ExactExtremes() {
		if s := values.Sketch(); !s.Layered() && s.Cap() == s.Precision() {
			// the values were measured finely and only coarsened to fit sketch.MaxBins, so the
			// senders cannot help
			return nil
		}
	}
	return all
}

// intervalWidthLimit is the relative width above which an interval counts as wide, so that the
// result lists its Resolutions.
type intervalWidthLimit float64

// intervalWidthLimitFor returns the intervalWidthLimit for a precision. It approximates the
// relative width of a bin by ln(2)/2^precision, which, unlike math.Pow, gives the same result on
// every machine.
func intervalWidthLimitFor(precision int) intervalWidthLimit {
	return intervalWidthLimit(math.Ldexp(wideIntervalBins*math.Ln2, -precision))
}

func (w intervalWidthLimit) isExceededByInterval(lower, upper float64) bool {
	width := upper/2 - lower/2
	return math.IsInf(width, 0) || width > float64(w)/2*max(math.Abs(lower), math.Abs(upper))
}

func (w intervalWidthLimit) isExceededBy(e sketch.Estimate) bool {
	return e.OpenBelow || e.OpenAbove || w.isExceededByInterval(e.Lower.Float64(), e.Upper.Float64())
}

// isExceededAroundThreshold reports whether a count is uncertain because its threshold cuts a wide
// bin. rank bounds the number of values up to the threshold. The uncertain values may lie on either
// side of it, and their interval is compared with the limit w.
func (w intervalWidthLimit) isExceededAroundThreshold(rank sketch.Ranks, values Positions) bool {
	if rank.Exact() {
		return false
	}
	first, last := values.AtHalf(2*rank.Lower), values.AtHalf(2*(rank.Upper-1))
	return w.isExceededByInterval(first.Lower.Float64(), last.Upper.Float64())
}

// hasWideInterval reports whether the interval of a quantile, statistic, count or histogram bin of
// r exceeds the limit w.
func (r *Result) hasWideInterval(values *sketch.Accumulator, w intervalWidthLimit) bool {
	switch {
	case slices.ContainsFunc(r.Estimates, func(e QuantileEstimate) bool { return w.isExceededBy(e.Estimate) }),
		slices.ContainsFunc(r.Stats, func(s StatMeasure) bool { return w.isExceededByInterval(s.Lower.Float64(), s.Upper.Float64()) }),
		r.Histogram != nil && slices.ContainsFunc(r.Histogram.Below, func(rank sketch.Ranks) bool { return w.isExceededAroundThreshold(rank, values) }):
		return true
	case !slices.ContainsFunc(r.Counts, func(c RangeCount) bool { return !c.Exact() }):
		return false
	}
	p := values.Profile()
	return slices.ContainsFunc(r.Counts, func(c RangeCount) bool {
		from, to := p.Below, p.AtMost
		if c.OpenFrom {
			from = p.AtMost
		}
		if c.OpenTo {
			to = p.Below
		}
		return w.isExceededAroundThreshold(from(c.From), values) || w.isExceededAroundThreshold(to(c.To), values)
	})
}
