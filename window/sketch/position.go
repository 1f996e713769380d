package sketch

// AtHalf returns the value at position halves/2 of the sorted values, counted
// from 0, with the interval that is certain to hold it; at an odd number of
// halves the mean of the two values beside it. The median of n values has
// the interval of AtHalf(n-1). It panics for a position behind the last value.
func (s *Sketch) AtHalf(halves uint64) Estimate { return atHalf(s.orderer(), s.Count(), halves) }

// AtHalf returns what Sketch().AtHalf(halves) does.
func (a *Accumulator) AtHalf(halves uint64) Estimate { return atHalf(a.orderer(), a.Count(), halves) }

func atHalf(s orderer, count, halves uint64) Estimate {
	if count == 0 || halves > 2*(count-1) {
		panic("sketch: position behind the last value")
	}
	return between(s, halves/2, float64(halves%2)/2)
}
