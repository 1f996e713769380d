package sketch

import (
	"math"
	"math/big"
)

// Difference returns a-b rounded to the nearest float64, rounded down, and rounded up. Results
// beyond the float64 range are infinite.
func Difference(a, b Number) (value, down, up float64) {
	if !a.isFloat && !b.isFloat {
		x, y := int64(a.bits), int64(b.bits)
		if d := x - y; (d < x) == (y > 0) && magnitude(d) <= maxSafeInt {
			return float64(d), float64(d), float64(d)
		}
	}
	if x, y := a.Float64(), b.Float64(); math.Abs(x) < maxSafeInt && math.Abs(y) < maxSafeInt {
		// Both numbers are exact as float64, so the two-sum algorithm gives the rounding error
		// exactly.
		value = x - y
		part := value - x
		rest := (x - (value - part)) - (y + part)
		down, up = value, value
		if rest < 0 {
			down = math.Nextafter(value, math.Inf(-1))
		} else if rest > 0 {
			up = math.Nextafter(value, math.Inf(1))
		}
		return value, down, up
	}
	z := new(big.Float).SetPrec(exactFloatPrecision).Sub(a.big(), b.big())
	value, accuracy := z.Float64()
	down, up = value, value
	switch accuracy {
	case big.Below:
		up = math.Nextafter(value, math.Inf(1))
	case big.Above:
		down = math.Nextafter(value, math.Inf(-1))
	}
	return value, down, up
}

// Mean returns the mean of two numbers. Its interval is the exact mean, rounded down and up to the
// nearest Number.
func Mean(a, b Number) Estimate {
	if b.less(a) {
		a, b = b, a
	}
	lower, upper := interpolateExact(a, b, 0.5)
	return newEstimate(halfway(a.Float64(), b.Float64()), lower, upper)
}

// halfway returns the mean of a and b without overflow. The conversions keep arm64 from fusing a
// halving with the addition, which would round subnormal numbers differently.
func halfway(a, b float64) float64 { return float64(a/2) + float64(b/2) }
