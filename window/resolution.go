package window

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// wideIntervalBins is how many sketch bins a certified interval may span before it counts as wide.
// A result with a wide interval reports the resolutions of its values. A lower limit would report
// harmless cases, and a higher one would hide coarse histograms.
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

// Explain shows why r has a wide interval, by setting r.Resolutions. It does nothing if the
// intervals are narrow, or if all values were measured at the given precision or better. The
// accumulator must be the one from which r was computed.
func (r *Result) Explain(values *sketch.Accumulator, precision int) {
	all := coarseResolutions(values, precision)
	if all != nil && r.hasWideInterval(values, intervalWidthLimitFor(precision)) {
		r.Resolutions = all
	}
}

// IsWide reports whether the interval of a quantile is wide enough for Explain to list resolutions.
func IsWide(e sketch.Estimate, precision int) bool {
	return intervalWidthLimitFor(precision).isExceededBy(e)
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
			// The sketch is coarse only because it had to fit sketch.MaxBins. The senders measured
			// finely, so there is nothing for them to change.
			return nil
		}
	}
	return all
}

// intervalWidthLimit is the relative width above which an interval counts as wide, so that the
// result lists its Resolutions.
type intervalWidthLimit float64

// intervalWidthLimitFor returns the relative width above which an interval counts as wide at this
// precision.
func intervalWidthLimitFor(precision int) intervalWidthLimit {
	// The relative width of a bin is about ln(2)/2^precision. The exact formula needs math.Pow,
	// whose result may differ between machines.
	return intervalWidthLimit(math.Ldexp(wideIntervalBins*math.Ln2, -precision))
}

func (w intervalWidthLimit) isExceededByInterval(lower, upper float64) bool {
	width := upper/2 - lower/2
	return math.IsInf(width, 0) || width > float64(w)/2*max(math.Abs(lower), math.Abs(upper))
}

func (w intervalWidthLimit) isExceededBy(e sketch.Estimate) bool {
	return e.OpenBelow || e.OpenAbove || w.isExceededByInterval(e.Lower.Float64(), e.Upper.Float64())
}

// isExceededAroundThreshold reports whether the count of values up to a threshold is uncertain
// because of a wide bin. The argument rank holds the bounds of that count. The values between these
// two ranks may lie on either side of the threshold, so their spread is compared with w.
func (w intervalWidthLimit) isExceededAroundThreshold(rank sketch.Ranks, values Positions) bool {
	if rank.Exact() {
		return false
	}
	first, last := values.AtHalf(2*rank.Lower), values.AtHalf(2*(rank.Upper-1))
	return w.isExceededByInterval(first.Lower.Float64(), last.Upper.Float64())
}

// hasWideInterval reports whether any estimate in r has an interval wider than w. It checks
// quantiles, statistics, counts and histogram bins.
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
