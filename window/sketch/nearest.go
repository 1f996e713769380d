package sketch

import "math/big"

// NearestRank returns the ⌈q·count⌉-th smallest value, 0 ≤ q ≤ 1, and the least
// for q = 0: a value that was added, with the interval that is certain to hold
// it. q counts as the shortest decimal that reads as it, so that 0.07 of 100
// values is the 7th. It panics for any other q.
func (s *Sketch) NearestRank(q float64) Estimate { return nearestRank(s.orderer(), s.Count(), q) }

// NearestRank returns what Sketch().NearestRank(q) does, without making the
// sketch.
func (a *Accumulator) NearestRank(q float64) Estimate { return nearestRank(a.orderer(), a.Count(), q) }

func nearestRank(s orderer, count uint64, q float64) Estimate {
	if !(q >= 0 && q <= 1) {
		panic("sketch: q out of range")
	}
	if count == 0 {
		return Estimate{Empty: true}
	}
	return s.order(max(1, ceilOf(decimal(q), count))).estimate()
}

// ceilOf returns ⌈part·n⌉.
func ceilOf(part *big.Rat, n uint64) uint64 {
	z := new(big.Int).SetUint64(n)
	z.Mul(z, part.Num()).Add(z, part.Denom()).Sub(z, big.NewInt(1))
	return z.Quo(z, part.Denom()).Uint64()
}
