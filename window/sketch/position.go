package sketch

// AtHalf returns the value at position halves/2 of the sorted values, counted from 0, with its
// certified interval. For an odd halves it is the mean of the two neighbouring values. So the
// median of n values has the interval of AtHalf(n-1). It panics for a position after the last
// value.
func (s *Sketch) AtHalf(halves uint64) Estimate { return atHalf(s.orderStats(), s.Count(), halves) }

// AtHalf is equivalent to Sketch().AtHalf(halves).
func (a *Accumulator) AtHalf(halves uint64) Estimate {
	return atHalf(a.orderStats(), a.Count(), halves)
}

func atHalf(s orderStatSource, count, halves uint64) Estimate {
	if count == 0 || halves > 2*(count-1) {
		panic("sketch: position after the last value")
	}
	return estimateBetween(s, halves/2, float64(halves%2)/2)
}
