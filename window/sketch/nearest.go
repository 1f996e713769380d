package sketch

import "math/big"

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
	return s.orderStat(max(1, ceilOf(shortestDecimal(q), count))).estimate()
}

// ceilOf returns ⌈part·n⌉.
func ceilOf(part *big.Rat, n uint64) uint64 {
	z := new(big.Int).SetUint64(n)
	z.Mul(z, part.Num()).Add(z, part.Denom()).Sub(z, big.NewInt(1))
	return z.Quo(z, part.Denom()).Uint64()
}
