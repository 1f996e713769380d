package sketch

import (
	"math"
	"math/big"
)

// Median returns the middle value, of an even count the mean of the two middle
// values, with the interval that is certain to hold it.
func (s *Sketch) Median() Estimate {
	if s.extra == nil {
		return median(s, s.count)
	}
	return s.Quantile(0.5)
}

// Quantile returns the q-quantile of the values, 0 ≤ q ≤ 1, with the interval
// that is certain to hold it. It panics for any other q. Quantiles that lie
// between two values are interpolated as numpy does by default: the quantile is
// the value at (count-1)·q of the sorted values. So 0 is the minimum, 0.5 the
// median and 1 the maximum, and a greater q never gives a smaller value.
func (s *Sketch) Quantile(q float64) Estimate { return quantile(s.orderer(), s.Count(), q) }

// orderer knows the order statistics of values: the base of a Sketch or an Accumulator, or
// an overlay.
type orderer interface {
	// order returns the r-th smallest value, 1 ≤ r ≤ count.
	order(r uint64) order
}

func median(s orderer, count uint64) Estimate {
	if count == 0 {
		return Estimate{Empty: true}
	}
	return between(s, (count-1)/2, float64(1-count%2)/2)
}

func quantile(s orderer, count uint64, q float64) Estimate {
	if !(q >= 0 && q <= 1) {
		panic("sketch: q out of range")
	}
	if o, ok := s.(*overlay); ok {
		return o.refine(interpolate(s, count, q), q)
	}
	return interpolate(s, count, q)
}

func interpolate(s orderer, count uint64, q float64) Estimate {
	switch {
	case q == 0.5 || count == 0:
		return median(s, count)
	case q == 1:
		return between(s, count-1, 0)
	}
	at := float64(float64(count-1) * q)
	whole := math.Floor(at)
	if k := uint64(whole); k < count-1 {
		return between(s, k, at-whole)
	}
	return between(s, count-1, 0) // beyond 2^53 values, (count-1) rounds up
}

// between returns the estimate of what lies part of the way from the k-th value,
// counted from 0, to the next, 0 ≤ part < 1.
func between(s orderer, k uint64, part float64) Estimate {
	a := s.order(k + 1)
	if part == 0 {
		return a.estimate()
	}
	return a.mix(s.order(k+2), part)
}

// mix returns the estimate of what lies part of the way from an order statistic to
// another that is not less.
func (a order) mix(b order, part float64) Estimate {
	// The lower order statistic never exceeds the upper, so the certain interval
	// of the mix is the mix of the ends.
	lower, _ := mix(a.lower, b.lower, part)
	_, upper := mix(a.upper, b.upper, part)
	value := a.value + float64(part*(b.value-a.value))
	if b.value-a.value > math.MaxFloat64 {
		value = float64((1-part)*a.value) + float64(part*b.value)
	}
	if a.openBelow {
		lower = a.lower
	}
	if b.openAbove {
		upper = b.upper
	}
	return order{lower, upper, math.Min(value, b.value), a.openBelow, b.openAbove, !a.openBelow && (a.aboveLower || b.aboveLower)}.estimate()
}

// mixPrecision holds a·(1-part) + b·part of any float64 exactly, down to the
// least bit of the product of two subnormals.
const mixPrecision = 4400

// mix returns the nearest numbers at or below, and at or above, a + (b-a)·part.
func mix(a, b Number, part float64) (down, up Number) {
	if a == b {
		return a, a
	}
	if x, y := int64(a.bits), int64(b.bits); !a.float && !b.float && part == 0.5 {
		floor := x&y + (x^y)>>1 // of the mean, without overflow
		switch {
		case (x^y)&1 == 0:
			return Int(floor), Int(floor)
		case magnitude(floor) < maxSafeInt/2:
			half := number(float64(floor) + 0.5)
			return half, half
		}
		return Int(floor), Int(floor + 1)
	}
	z := new(big.Float).SetPrec(mixPrecision)
	z.Sub(b.big(), a.big())
	z.Mul(z, new(big.Float).SetPrec(mixPrecision).SetFloat64(part))
	z.Add(z, a.big())
	return bracket(z)
}

func (n Number) big() *big.Float {
	z := new(big.Float).SetPrec(mixPrecision)
	if v, ok := n.Int64(); ok {
		return z.SetInt64(v)
	}
	return z.SetFloat64(n.Float64())
}

// bracket returns the nearest numbers at or below, and at or above, z.
func bracket(z *big.Float) (down, up Number) {
	if f, _ := z.Float64(); math.Abs(f) >= maxSafeInt && math.Abs(f) <= 1<<63 {
		// The integers are closer together than the floats here. Int64 rounds towards
		// zero, and to its ends.
		switch i, accuracy := z.Int64(); {
		case accuracy == big.Exact:
			return Int(i), Int(i)
		case accuracy == big.Below && i < math.MaxInt64:
			return Int(i), Int(i + 1)
		case accuracy == big.Above && i > math.MinInt64:
			return Int(i - 1), Int(i)
		case accuracy == big.Below && z.Cmp(big.NewFloat(1<<63)) < 0:
			return Int(i), number(1 << 63)
		}
	}
	f, accuracy := z.Float64()
	switch accuracy {
	case big.Below:
		return number(f), number(math.Nextafter(f, math.Inf(1)))
	case big.Above:
		return number(math.Nextafter(f, math.Inf(-1))), number(f)
	}
	return number(f), number(f)
}
