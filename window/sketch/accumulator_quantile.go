package sketch

// The methods below compute estimates directly from the counters, which saves building a Sketch for
// each query result.

// Min returns the smallest value, or 0 if there is none. See Sketch.Min.
func (a *Accumulator) Min() Number { return a.summary().min }

// Max returns the largest value, or 0 if there is none. See Sketch.Max.
func (a *Accumulator) Max() Number { return a.summary().max }

// ExactExtremes reports whether Min and Max are actual values. See Sketch.ExactExtremes.
func (a *Accumulator) ExactExtremes() bool { return !a.summary().inexactExtremes }

// Median is equivalent to Sketch().Median().
func (a *Accumulator) Median() Estimate { return a.Quantile(0.5) }

// Quantile is equivalent to Sketch().Quantile(q), but does not build the sketch. It panics for q
// outside [0, 1].
func (a *Accumulator) Quantile(q float64) Estimate { return quantile(a.orderStats(), a.Count(), q) }

// fitToMaxBins coarsens the counters if they have more than MaxBins bins. This does not affect the
// result of later merges, because more values can only make the scale coarser.
func (a *Accumulator) fitToMaxBins() {
	if !a.exceedsMaxBins() {
		return
	}
	shift := a.Sketch().binShift
	for i := range a.sides {
		a.sides[i].coarsenBy(shift - a.meta.binShift)
	}
	a.meta.binShift = shift
}

// exceedsMaxBins reports whether more than MaxBins bins are non-empty.
func (a *Accumulator) exceedsMaxBins() bool {
	negative, positive := &a.sides[negativeSide], &a.sides[positiveSide]
	if len(negative.usedRange())+len(positive.usedRange()) <= MaxBins {
		return false
	}
	return negative.numBins()+positive.numBins() > MaxBins
}

// orderStat returns the r-th smallest value, like Sketch.orderStat.
func (a *Accumulator) orderStat(r uint64) orderStat {
	s := &a.meta
	if !s.inexactExtremes && r == 1 {
		return exactOrderStat(s.min)
	}
	if !s.inexactExtremes && r == s.count {
		return exactOrderStat(s.max)
	}
	counts := a.sides[negativeSide].usedRange()
	for k := len(counts) - 1; k >= 0; k-- {
		if r <= counts[k] {
			return a.orderStatInBin(negativeSide, k, r)
		}
		r -= counts[k]
	}
	if r <= s.zeros {
		return exactOrderStat(Number{})
	}
	r -= s.zeros
	for k, c := range a.sides[positiveSide].usedRange() {
		if r <= c {
			return a.orderStatInBin(positiveSide, k, r)
		}
		r -= c
	}
	panic("sketch: rank beyond count")
}

// orderStatInBin returns the j-th smallest value in the k-th used counter of a side.
func (a *Accumulator) orderStatInBin(side, k int, j uint64) orderStat {
	c := &a.sides[side]
	i := c.from + int32(k)
	return a.meta.orderStatInBin(bin{i, c.at(i)}, side == negativeSide, j, c.at(i-1), c.at(i+1))
}
