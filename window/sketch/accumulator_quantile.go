package sketch

// Answers straight from the counters: what a query asks of the sketches that it
// merged, without making a sketch of them first.

// Min returns the least value, 0 if there is none. See Sketch.Min.
func (a *Accumulator) Min() Number { return a.summary().min }

// Max returns the greatest value, 0 if there is none. See Sketch.Max.
func (a *Accumulator) Max() Number { return a.summary().max }

// ExactExtremes tells whether Min and Max are values. See Sketch.ExactExtremes.
func (a *Accumulator) ExactExtremes() bool { return !a.summary().bounds }

// Median returns what Sketch().Median() does.
func (a *Accumulator) Median() Estimate { return a.Quantile(0.5) }

// Quantile returns what Sketch().Quantile(q) does, without making the sketch. It
// panics for q outside [0, 1].
func (a *Accumulator) Quantile(q float64) Estimate { return quantile(a.orderer(), a.Count(), q) }

// fit brings the counters to the scale of the sketch that they make, which is
// coarser than theirs where there are more bins than a sketch may have. What is
// merged later finds the same scale either way: it only gets coarser.
func (a *Accumulator) fit() {
	if !a.tooWide() {
		return
	}
	shift := a.Sketch().shift
	for i := range a.sides {
		a.sides[i].shrink(shift - a.head.shift)
	}
	a.head.shift = shift
}

// tooWide tells whether there are more bins than a sketch may have.
func (a *Accumulator) tooWide() bool {
	negative, positive := &a.sides[negativeSide], &a.sides[positiveSide]
	if len(negative.used())+len(positive.used()) <= MaxBins {
		return false
	}
	return negative.numBins()+positive.numBins() > MaxBins
}

// order is Sketch.order for the counters.
func (a *Accumulator) order(r uint64) order {
	s := &a.head
	if !s.bounds && r == 1 {
		return exactly(s.min)
	}
	if !s.bounds && r == s.count {
		return exactly(s.max)
	}
	counts := a.sides[negativeSide].used()
	for k := len(counts) - 1; k >= 0; k-- {
		if r <= counts[k] {
			return a.inBin(negativeSide, k, r)
		}
		r -= counts[k]
	}
	if r <= s.zeros {
		return exactly(Number{})
	}
	r -= s.zeros
	for k, c := range a.sides[positiveSide].used() {
		if r <= c {
			return a.inBin(positiveSide, k, r)
		}
		r -= c
	}
	panic("sketch: rank beyond count")
}

// inBin returns the j-th smallest value of the k-th of the used counters.
func (a *Accumulator) inBin(side, k int, j uint64) order {
	c := &a.sides[side]
	i := c.from + int32(k)
	return a.head.inBin(bin{i, c.at(i)}, side == negativeSide, j, c.at(i-1), c.at(i+1))
}
