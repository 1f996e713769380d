package sketch

import (
	"math"
	"math/big"
)

// Median returns the median with its certified interval. For an even count, the median is the mean
// of the two middle values.
func (s *Sketch) Median() Estimate {
	if s.layerSet == nil {
		return median(s, s.count)
	}
	return s.Quantile(0.5)
}

// Quantile returns the q-quantile with its certified interval. It panics for q outside [0, 1].
//
// Like NumPy's default method, it interpolates the sorted values at position (count-1)·q, and
// computes that position in float64. So 0 is the minimum, 0.5 the median and 1 the maximum, and the
// result is monotone in q.
func (s *Sketch) Quantile(q float64) Estimate { return quantile(s.orderStats(), s.Count(), q) }

// orderStatSource looks up the r-th smallest value. Sketch and Accumulator implement it for
// unlayered sketches. overlappingBins and orderStatLocator implement it for layered ones.
type orderStatSource interface {
	// orderStat returns the r-th smallest value, for 1 ≤ r ≤ count.
	orderStat(r uint64) orderStat
}

func median(s orderStatSource, count uint64) Estimate {
	if count == 0 {
		return Estimate{Empty: true}
	}
	return interpolateOrderStats(s, (count-1)/2, float64(1-count%2)/2)
}

func quantile(s orderStatSource, count uint64, q float64) Estimate {
	if !(q >= 0 && q <= 1) {
		panic("sketch: q out of range")
	}
	if o, ok := s.(*overlappingBins); ok {
		return o.withPrometheusEstimate(linearQuantile(s, count, q), q)
	}
	return linearQuantile(s, count, q)
}

func linearQuantile(s orderStatSource, count uint64, q float64) Estimate {
	switch {
	case q == 0.5 || count == 0:
		return median(s, count)
	case q == 1:
		return interpolateOrderStats(s, count-1, 0)
	}
	at := float64(float64(count-1) * q)
	whole := math.Floor(at)
	if k := uint64(whole); k < count-1 {
		return interpolateOrderStats(s, k, at-whole)
	}
	return interpolateOrderStats(s, count-1, 0) // beyond 2^53 values, float64(count-1) may round up
}

// interpolateOrderStats interpolates between the sorted values at the zero-based positions k and
// k+1. fraction must lie in [0, 1).
func interpolateOrderStats(s orderStatSource, k uint64, fraction float64) Estimate {
	a := s.orderStat(k + 1)
	if fraction == 0 {
		return a.estimate()
	}
	return a.interpolate(s.orderStat(k+2), fraction)
}

// interpolate returns the estimate at the given fraction of the way from a to the next order
// statistic b.
func (a orderStat) interpolate(b orderStat, fraction float64) Estimate {
	// Interpolation is monotone in both values, so interpolating their bounds gives certified
	// bounds.
	lower, _ := interpolateExact(a.lower, b.lower, fraction)
	_, upper := interpolateExact(a.upper, b.upper, fraction)
	value := a.value + float64(fraction*(b.value-a.value))
	if b.value-a.value > math.MaxFloat64 {
		value = float64((1-fraction)*a.value) + float64(fraction*b.value)
	}
	if a.openBelow {
		lower = a.lower
	}
	if b.openAbove {
		upper = b.upper
	}
	return orderStat{lower, upper, math.Min(value, b.value), a.openBelow, b.openAbove, !a.openBelow && (a.lowerIsExclusive || b.lowerIsExclusive)}.estimate()
}

// exactFloatPrecision is the number of big.Float bits that hold a·(1-f) + b·f exactly for any
// float64 values a, b and f, even subnormals.
const exactFloatPrecision = 4400

// interpolateExact returns a + (b-a)·fraction, rounded down and rounded up to the nearest Number.
func interpolateExact(a, b Number, fraction float64) (down, up Number) {
	if a == b {
		return a, a
	}
	x, y := int64(a.bits), int64(b.bits)
	if !a.isFloat && !b.isFloat && fraction == 0.5 {
		floor := x&y + (x^y)>>1 // the mean rounded down, computed without overflow
		switch {
		case (x^y)&1 == 0:
			return Int(floor), Int(floor)
		case magnitude(floor) < maxSafeInt/2:
			half := finiteNumber(float64(floor) + 0.5)
			return half, half
		}
		return Int(floor), Int(floor + 1)
	}
	if down, up, ok := interpolateFloats(a.Float64(), b.Float64(), fraction); ok {
		return finiteNumber(down), finiteNumber(up)
	}
	return interpolateBig(a, b, fraction)
}

// interpolateFloats is interpolateExact in float64 arithmetic that keeps every rounding error. It
// returns false for extreme magnitudes, and if the errors are too close to cancelling out.
func interpolateFloats(a, b, fraction float64) (down, up float64, ok bool) {
	for _, x := range [...]float64{a, b, fraction} {
		if x = math.Abs(x); x >= maxSafeInt/2 || x != 0 && x < 0x1p-200 {
			return 0, 0, false
		}
	}
	width, widthError := addWithError(b, -a)
	step, smallStep := float64(width*fraction), float64(widthError*fraction)
	sum, sumError := addWithError(a, step)
	rest, e1 := addWithError(sumError, math.FMA(width, fraction, -step))
	rest, e2 := addWithError(rest, smallStep)
	sum, rest = addWithError(sum, rest)
	// The exact result differs from sum + rest by less than doubt.
	switch doubt := 2 * (math.Abs(e1) + math.Abs(e2) + math.Abs(math.FMA(widthError, fraction, -smallStep))); {
	case rest > doubt:
		return sum, math.Nextafter(sum, math.Inf(1)), true
	case rest < -doubt:
		return math.Nextafter(sum, math.Inf(-1)), sum, true
	default:
		return sum, sum, doubt == 0
	}
}

// addWithError returns the rounded sum of a and b, and the exact remainder.
func addWithError(a, b float64) (sum, rest float64) {
	sum = a + b
	part := sum - a
	return sum, (a - (sum - part)) + (b - part)
}

func interpolateBig(a, b Number, fraction float64) (down, up Number) {
	z := new(big.Float).SetPrec(exactFloatPrecision)
	z.Sub(b.big(), a.big())
	z.Mul(z, new(big.Float).SetPrec(exactFloatPrecision).SetFloat64(fraction))
	z.Add(z, a.big())
	return roundOutwards(z)
}

func (n Number) big() *big.Float {
	z := new(big.Float).SetPrec(exactFloatPrecision)
	if v, ok := n.Int64(); ok {
		return z.SetInt64(v)
	}
	return z.SetFloat64(n.Float64())
}

// roundOutwards returns z rounded down and rounded up to the nearest Number.
func roundOutwards(z *big.Float) (down, up Number) {
	if f, _ := z.Float64(); math.Abs(f) >= maxSafeInt && math.Abs(f) <= 1<<63 {
		// From 2^53 on, integers are closer together than floats. Int64 rounds towards zero, and
		// saturates.
		switch i, accuracy := z.Int64(); {
		case accuracy == big.Exact:
			return Int(i), Int(i)
		case accuracy == big.Below && i < math.MaxInt64:
			return Int(i), Int(i + 1)
		case accuracy == big.Above && i > math.MinInt64:
			return Int(i - 1), Int(i)
		case accuracy == big.Below && z.Cmp(big.NewFloat(1<<63)) < 0:
			return Int(i), finiteNumber(1 << 63)
		}
	}
	f, accuracy := z.Float64()
	switch accuracy {
	case big.Below:
		return finiteNumber(f), finiteNumber(math.Nextafter(f, math.Inf(1)))
	case big.Above:
		return finiteNumber(math.Nextafter(f, math.Inf(-1))), finiteNumber(f)
	}
	return finiteNumber(f), finiteNumber(f)
}

// NearestRank returns the ⌈q·count⌉-th smallest value, or the minimum for q = 0, with its certified
// interval. It never interpolates between two values. q is taken as its shortest decimal
// representation, so 0.07 of 100 values is the 7th. It panics for q outside [0, 1].
func (s *Sketch) NearestRank(q float64) Estimate { return nearestRank(s.orderStats(), s.Count(), q) }

// NearestRank is equivalent to Sketch().NearestRank(q), but does not build the sketch.
func (a *Accumulator) NearestRank(q float64) Estimate {
	return nearestRank(a.orderStats(), a.Count(), q)
}

func nearestRank(s orderStatSource, count uint64, q float64) Estimate {
	if !(q >= 0 && q <= 1) {
		panic("sketch: q out of range")
	}
	if count == 0 {
		return Estimate{Empty: true}
	}
	return s.orderStat(max(1, ceilFractionOf(shortestDecimal(q), count))).estimate()
}

// ceilFractionOf returns ⌈fraction·n⌉.
func ceilFractionOf(fraction *big.Rat, n uint64) uint64 {
	z := new(big.Int).SetUint64(n)
	z.Mul(z, fraction.Num()).Add(z, fraction.Denom()).Sub(z, big.NewInt(1))
	return z.Quo(z, fraction.Denom()).Uint64()
}

// AtHalf returns the value at position halves/2 of the sorted values, counted from 0, with its
// certified interval. If halves is odd, the result is the mean of the two neighbouring values. So
// the median of n values has the interval of AtHalf(n-1). It panics for a position after the last
// value.
func (s *Sketch) AtHalf(halves uint64) Estimate {
	return estimateAtHalfPosition(s.orderStats(), s.Count(), halves)
}

// AtHalf returns the value at position halves/2 of the sorted values. See Sketch.AtHalf.
func (a *Accumulator) AtHalf(halves uint64) Estimate {
	return estimateAtHalfPosition(a.orderStats(), a.Count(), halves)
}

func estimateAtHalfPosition(s orderStatSource, count, halves uint64) Estimate {
	if count == 0 || halves > 2*(count-1) {
		panic("sketch: position after the last value")
	}
	return interpolateOrderStats(s, halves/2, float64(halves%2)/2)
}
