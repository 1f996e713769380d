package intake

import "math"

// SampleWeigher converts sample rates to integer weights. Each weight is 1/rate, rounded, and the
// rounding error is carried over to the next value. The weights of n values at one rate therefore
// add up to n/rate, within 0.5. The zero value is ready for use.
type SampleWeigher struct{ roundingError float64 }

// Weight returns how many values one sampled value stands for: about 1/rate, and at least 1. The
// sample rate must be in (0, 1].
func (w *SampleWeigher) Weight(rate float64) uint64 {
	if rate == 1 {
		return 1
	}
	exact := 1/rate + w.roundingError
	n := max(math.Round(exact), 1)
	w.roundingError = exact - n
	return uint64(n)
}
