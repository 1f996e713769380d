package sketch

import (
	"math"
	"math/bits"
)

// Estimate is an estimated value with its certified interval.
type Estimate struct {
	// Value is the best estimate, and always lies in [Lower, Upper]. If both sides are open, the true value is unknown,
	// and Value is only a placeholder.
	Value Number

	// Lower and Upper always enclose the true value.
	Lower, Upper Number

	// MaxRelativeError bounds |Value-x|/|x| for every x in [Lower, Upper]. It is +Inf if the
	// estimate is inexact and the interval contains zero; only the interval is meaningful then.
	MaxRelativeError float64

	// Exact is true if Lower equals Upper, so that Value is the true value.
	Exact bool

	// Empty is true if there were no values. No other field is set then.
	Empty bool

	// OpenBelow and OpenAbove are true if the true value is unbounded on that side, because it may
	// lie in the first or last bucket of an explicit histogram. Lower or Upper is then
	// ∓math.MaxFloat64, and MaxRelativeError is +Inf.
	OpenBelow, OpenAbove bool

	// AboveLower means that the true value is strictly greater than Lower: "above 10" rather than
	// "at least 10". The bucket (10, 25] of an explicit histogram excludes its lower edge in this
	// way. So a quantile is certainly above x if Lower exceeds x, or equals x and AboveLower is set.
	AboveLower bool
}

// Float64 returns Value, or NaN if the estimate is Empty or open on both sides.
func (e Estimate) Float64() float64 {
	if e.Empty || e.OpenBelow && e.OpenAbove {
		return math.NaN()
	}
	return e.Value.Float64()
}

// ErrorOf bounds |v-x|/|x| for every x in [Lower, Upper], as MaxRelativeError does for Value.
func (e Estimate) ErrorOf(v Number) float64 {
	if e.OpenBelow || e.OpenAbove {
		return math.Inf(1)
	}
	return relativeErrorBound(v.Real(), e.Lower.Real(), e.Upper.Real())
}

// newEstimate clamps value to [lower, upper], and computes its maximum relative error.
func newEstimate(value float64, lower, upper Number) Estimate {
	e := Estimate{Lower: lower, Upper: upper, Exact: lower == upper}
	if e.Exact {
		e.Value = lower
		return e
	}
	e.Value = finiteNumber(value)
	if e.Value.less(lower) {
		e.Value = lower
	} else if upper.less(e.Value) {
		e.Value = upper
	}
	e.MaxRelativeError = e.ErrorOf(e.Value)
	return e
}

// magnitudeErrorBound bounds the relative error of the positive estimate v, if the true value lies
// in [near, far].
func magnitudeErrorBound(v, near, far float64) float64 {
	e := math.Max((v-near)/near, (far-v)/far)
	// Add a margin for the rounding of the inputs and of each operation, which totals less than
	// 2^-51.
	return float64(e*(1+0x1p-51)) + 0x1p-51
}

// orderStat is the interval and the estimate of one order statistic, the r-th smallest value.
type orderStat struct {
	lower, upper         Number
	value                float64
	openBelow, openAbove bool
	lowerIsExclusive     bool // the interval excludes its lower end
}

func exactOrderStat(n Number) orderStat { return orderStat{lower: n, upper: n, value: n.Float64()} }

func (a orderStat) estimate() Estimate {
	e := newEstimate(a.value, a.lower, a.upper)
	e.AboveLower = a.lowerIsExclusive
	if a.openBelow || a.openAbove {
		e.OpenBelow, e.OpenAbove = a.openBelow, a.openAbove
		e.MaxRelativeError = math.Inf(1)
	}
	return e
}

// orderStat returns the r-th smallest value, for 1 ≤ r ≤ count.
func (s *Sketch) orderStat(r uint64) orderStat {
	if !s.inexactExtremes && r == 1 {
		return exactOrderStat(s.min)
	}
	if !s.inexactExtremes && r == s.count {
		return exactOrderStat(s.max)
	}
	for k := len(s.negative) - 1; k >= 0; k-- {
		if c := s.negative[k].count; r > c {
			r -= c
		} else {
			return s.orderStatInBin(s.negative[k], true, r, neighbourBinCount(s.negative, k, -1), neighbourBinCount(s.negative, k, +1))
		}
	}
	if r <= s.zeroCount {
		return exactOrderStat(Number{})
	}
	r -= s.zeroCount
	for k := range s.positive {
		if c := s.positive[k].count; r > c {
			r -= c
		} else {
			return s.orderStatInBin(s.positive[k], false, r, neighbourBinCount(s.positive, k, -1), neighbourBinCount(s.positive, k, +1))
		}
	}
	panic("sketch: rank beyond count")
}

// orderStatInBin returns the j-th smallest value in bin b. before and after are the counts of the
// neighbouring bins, which refine the estimate.
func (s *Sketch) orderStatInBin(b bin, negative bool, j, before, after uint64) orderStat {
	lower, upper := s.binBounds(b.index, negative)
	l, u := lower.Float64(), upper.Float64()
	o := orderStat{lower: lower, upper: upper, value: l}
	if l == u {
		return o
	}
	if !s.hasCoarseSourceScale() && isMuchFullerThanNeighbour(b.count, before, after) {
		o.value = harmonicMean(l, u)
		return o
	}
	fraction := divideTo32BitFraction(j, b.count+1)
	if s.hasCoarseSourceScale() {
		fraction = positionInSlopedBin(fraction, densitySlope(b.count, negative, before, after))
	}
	if !s.hasFloats && u-l <= 64 {
		// Few integers fit in the bin, so interpolate linearly from 0.5 below its lower bound to
		// 0.5 above its upper bound.
		o.value = (l - 0.5) + float64(fraction*(u-l+1))
	} else {
		o.value = interpolateGeometric(l, u, fraction)
	}
	o.value = math.Min(math.Max(o.value, l), u)
	return o
}

// hasCoarseSourceScale reports whether the values were measured at a scale below MinPrecision.
// Estimates in such wide bins always interpolate by rank.
func (s *Sketch) hasCoarseSourceScale() bool { return s.coarsestSourceShift > maxScale-MinPrecision }

// isMuchFullerThanNeighbour reports whether a narrow bin is much fuller than one of its neighbours.
// It then probably holds a few repeated or rounded values, so its centre is a safer estimate than
// interpolation.
func isMuchFullerThanNeighbour(count, before, after uint64) bool {
	quarter := (count + 3) / 4
	return before < quarter || after < quarter
}

// densitySlope estimates how steeply the density of values rises across a wide bin, from -1/2 to
// 1/2. before and after are the counts of the neighbouring bins. The slope is 0 at a peak or a
// trough.
func densitySlope(count uint64, negative bool, before, after uint64) float64 {
	if negative {
		before, after = after, before
	}
	n := float64(count)
	into, outOf := n-float64(before), float64(after)-n
	if into > 0 != (outOf > 0) {
		return 0
	}
	// Use the smaller of the two differences. A steeper slope would suit smooth data better, but
	// rounded data worse.
	return math.Copysign(min(math.Abs(into), math.Abs(outOf))/n/2, into)
}

// positionInSlopedBin returns the relative position in a bin, in [0, 1), below which the given
// fraction of the bin's values lie. It assumes that their density rises linearly from 1-slope to
// 1+slope.
func positionInSlopedBin(fraction, slope float64) float64 {
	start := 1 - slope
	t := 2 * fraction / (start + math.Sqrt(float64(start*start)+float64(4*slope*fraction)))
	return min(t, 1-0x1p-32)
}

// neighbourBinCount returns the count of the bin adjacent to bins[k] in the given direction, or 0
// if it is empty.
func neighbourBinCount(bins []bin, k, direction int) uint64 {
	n := k + direction
	if n < 0 || n >= len(bins) || bins[n].index != bins[k].index+int32(direction) {
		return 0
	}
	return bins[n].count
}

// harmonicMean returns 2lu/(l+u), the point with the same relative error against both ends.
func harmonicMean(l, u float64) float64 {
	if x := math.Abs(l) + math.Abs(u); x < 1e-300 || x > 1e300 {
		return l + float64((u-l)/2) // the formula below would underflow or overflow
	}
	return l * (2 * u / (l + u))
}

// divideTo32BitFraction returns j/n, j < n ≤ 2^62, rounded down to a multiple of 2^-32.
func divideTo32BitFraction(j, n uint64) float64 {
	q, _ := bits.Div64(j>>32, j<<32, n)
	return float64(q) * 0x1p-32
}

// interpolateGeometric returns l·(u/l)^fraction for a fraction in [0, 1), using 32 bits of the
// fraction.
//
// math.Pow may differ in its last bit between machines, but all members must return the same
// estimate. Square roots and products are correctly rounded everywhere. So the power is computed as
// a product of repeated square roots, one for each set bit of the fraction.
func interpolateGeometric(l, u, fraction float64) float64 {
	root := u / l
	if root == 0 || math.IsInf(root, 0) {
		return harmonicMean(l, u)
	}
	if math.Abs(root-1) < 0x1p-20 {
		// The bin is so narrow that linear interpolation is within 2^-43 of the geometric result.
		// It is also monotone.
		return l + float64(fraction*(u-l))
	}
	power := 1.0
	for bit := uint64(fraction * 0x1p32); bit != 0; bit = bit << 1 & math.MaxUint32 {
		root = math.Sqrt(root)
		if bit>>31 != 0 {
			power *= root
		}
	}
	return l * power
}
