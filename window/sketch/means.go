package sketch

import (
	"math"
	"math/big"
	"math/bits"
)

// weightedSum is an exact sum of values, each multiplied by a weight that has a fractional part in
// billionths.
type weightedSum struct{ wholePartSum, fractionalPartSum exactSum }

func (s *weightedSum) add(n Number, w fixedPointWeight) {
	if w.whole > 0 {
		s.wholePartSum.add(n, w.whole)
	}
	if w.billionths > 0 {
		s.fractionalPartSum.add(n, w.billionths)
	}
}

// inBillionths returns the weighted sum in units of one billionth.
func (s *weightedSum) inBillionths() exactSum {
	l := s.wholePartSum
	l.multiply(uint64(Whole))
	l.addSum(&s.fractionalPartSum)
	return l
}

// fixedPointWeight is a multiplier: a whole number plus billionths.
type fixedPointWeight struct{ whole, billionths uint64 }

// Sum returns the sum of all values. It is exact if all are integers, and otherwise bounded by the
// bins. The interval is unbounded on a side where the sum may exceed the float64 range, or where
// values lie in an unbounded bucket. For external histograms, the estimate is the sum that their
// senders reported.
func (p *Profile) Sum() Measure { return p.sumDividedBy(1) }

// Mean returns the sum divided by the count. The mean of integers is exact, apart from rounding to
// a float64.
func (p *Profile) Mean() Measure { return p.sumDividedBy(p.metadata.count) }

// RoughMean estimates the mean to within the width of a bin, for ranking many sketches. It has no interval, and is several
// times faster than Profile.Mean unless the sketch is layered. It is NaN if there are no values.
func (s *Sketch) RoughMean() float64 {
	switch {
	case s.Count() == 0:
		return math.NaN()
	case s.layerSet != nil: // the senders' sums can be far more precise than their buckets
		return s.Profile().Mean().Value.Float64()
	case !s.hasFloats:
		return Real{integer: s.sum}.Float64() / float64(s.count)
	}

	// Adding shares instead of counts cannot overflow.
	share := 1 / float64(s.count)
	magnitude := func(bins []bin) (sum float64) {
		for _, b := range bins {
			sum += float64(binLowerBoundFloat(b.index, s.binShift) * float64(float64(b.count)*share))
		}
		return sum
	}
	return magnitude(s.positive) - magnitude(s.negative)
}

func (p *Profile) sumDividedBy(n uint64) Measure {
	if p.metadata.count == 0 {
		return Measure{Empty: true}
	}
	if p.overlappingBins != nil {
		return p.layeredSumDividedBy(n)
	}
	lower, upper := p.sumBounds()
	return newMeasure(&lower, &upper, new(big.Int).SetUint64(n))
}

// sumBounds returns the smallest and largest possible sum of all values.
func (p *Profile) sumBounds() (lower, upper exactSum) {
	if !p.metadata.hasFloats {
		lower.addInt128(p.metadata.sum)
		return lower, lower
	}
	for i := range p.intervals {
		g := &p.intervals[i]
		lower.add(g.lower, g.count)
		upper.add(g.upper, g.count)
	}
	return lower, upper
}

// Trimmed returns the mean of the values between two quantiles. Trimmed(0, Whole) is the mean, and
// Trimmed(Whole/4, 3*(Whole/4)) is the interquartile mean. A value at either boundary counts with
// the fraction that lies inside. For n sorted values x, the result is
//
//	1/(to-from) · ∫ x(⌈u·n⌉) du over [from, to]
//
// It panics unless from < to ≤ Whole.
func (p *Profile) Trimmed(from, to Billionths) Measure {
	checkTrimQuantiles(from, to)
	n := p.metadata.count
	if n == 0 {
		return Measure{Empty: true}
	}
	if p.overlappingBins != nil && from == 0 && to == Whole {
		return p.Mean()
	}
	// Each sorted value x has a weight w ≥ 0 and a certified interval [l, u], so
	//
	//	Σ w·l ≤ Σ w·x ≤ Σ w·u.
	//
	// If all values are integers, their sum S is known. That gives a second interval, which is
	// narrower if little is trimmed:
	//
	//	S - Σ (1-w)·u ≤ Σ w·x ≤ S - Σ (1-w)·l.
	//
	// The result is the intersection. All sums are exact, and the quotient is rounded outwards.
	var inside, outside [2]weightedSum // index 0 sums the lower bounds of the values, and index 1 the upper bounds
	estimate := p.newMeanEstimator()
	first, last := signedProduct(int64(from), n), signedProduct(int64(to), n)
	for i := range p.intervals {
		g := &p.intervals[i]
		start, end := signedProduct(int64(Whole), g.countBefore), signedProduct(int64(Whole), g.countBefore+g.count)
		in := overlapLength(first, last, start, end)
		addWeightedIntervalBounds(&inside, g, in)
		estimate.add(g, in)
		if !p.metadata.hasFloats {
			addWeightedIntervalBounds(&outside, g, end.sub(start).sub(in))
		}
	}
	lower, upper := inside[0].inBillionths(), inside[1].inBillionths()
	if !p.metadata.hasFloats {
		p.narrowByExactSum(&lower, &upper, outside[0].inBillionths(), outside[1].inBillionths())
	}
	return estimate.withEstimatedMean(newMeasure(&lower, &upper, last.sub(first).big()))
}

func checkTrimQuantiles(from, to Billionths) {
	if from >= to || to > Whole {
		panic("sketch: quantiles out of order")
	}
}

// overlapLength returns the length of the intersection of [from, to] and [start, end].
func overlapLength(from, to, start, end int128) int128 {
	if start.cmp(from) > 0 {
		from = start
	}
	if end.cmp(to) < 0 {
		to = end
	}
	if from.cmp(to) >= 0 {
		return int128{}
	}
	return to.sub(from)
}

// addWeightedIntervalBounds adds g.lower to sums[0], and g.upper to sums[1]. Both get the weight w,
// which is in billionths.
func addWeightedIntervalBounds(sums *[2]weightedSum, g *countedInterval, w int128) {
	whole, part := bits.Div64(w.high, w.low, uint64(Whole))
	sums[0].add(g.lower, fixedPointWeight{whole, part})
	sums[1].add(g.upper, fixedPointWeight{whole, part})
}

// narrowByExactSum tightens lower and upper, which bound the sum of a subset of the values. It
// subtracts the bounds of the remaining values (leastRest, mostRest) from the exact total. All
// arguments are in billionths.
func (p *Profile) narrowByExactSum(lower, upper *exactSum, leastRest, mostRest exactSum) {
	var all exactSum
	all.addInt128(p.metadata.sum)
	all.multiply(uint64(Whole))
	least, most := all, all
	least.subSum(&mostRest)
	most.subSum(&leastRest)
	if lower.less(&least) {
		*lower = least
	}
	if most.less(upper) {
		*upper = most
	}
}

// Winsorised returns the mean after clamping outliers. The lowest ⌊from·count⌋ values are raised to
// the smallest remaining value. The highest ⌊(1-to)·count⌋ values are lowered to the largest
// remaining value. So Winsorised(0, Whole) is the mean. It panics unless from < to ≤ Whole.
//
// The interval comes from the certified bounds of the values. For integers, the exact sum narrows
// it further.
func (p *Profile) Winsorised(from, to Billionths) Measure {
	checkTrimQuantiles(from, to)
	n := p.metadata.count
	if n == 0 {
		return Measure{Empty: true}
	}
	low, _ := from.Of(n) // number of the lowest values that winsorising replaces
	// number of the highest values to replace; at least one value is kept, since from < to
	high, _ := (Whole - to).Of(n)
	if p.overlappingBins != nil && low+high == 0 {
		return p.Mean()
	}
	floor, ceiling, estimate := p.intervalContainingRank(low+1), p.intervalContainingRank(n-high), p.newMeanEstimator()
	var lower, upper exactSum
	for i := range p.intervals {
		g := &p.intervals[i]
		// Count the values in this interval that are kept. The kept values have the ranks low+1 to
		// n-high.
		begin, end := max(g.countBefore, low), min(g.countBefore+g.count, n-high)
		count := uint64(0)
		if begin < end {
			count = end - begin
		}
		if g == floor {
			count += low
		}
		if g == ceiling {
			count += high
		}
		if count > 0 {
			lower.add(g.lower, count)
			upper.add(g.upper, count)
			estimate.add(g, int128{0, count})
		}
	}
	if !p.metadata.hasFloats {
		least, most := p.winsorisedSumBounds(low, high, floor, ceiling)
		if lower.less(&least) {
			lower = least
		}
		if most.less(&upper) {
			upper = most
		}
	}
	return estimate.withEstimatedMean(newMeasure(&lower, &upper, new(big.Int).SetUint64(n)))
}

// intervalContainingRank returns the interval that holds the r-th smallest value.
func (p *Profile) intervalContainingRank(r uint64) *countedInterval {
	low, high := 0, len(p.intervals)-1
	for low < high {
		middle := (low + high) / 2
		if g := &p.intervals[middle]; g.countBefore+g.count >= r {
			high = middle
		} else {
			low = middle + 1
		}
	}
	return &p.intervals[low]
}

// winsorisedSumBounds bounds the sum of integers after their outliers are clamped. The numLow
// smallest values are raised to a value in the interval floor. The numHigh largest are lowered to a
// value in the interval ceiling.
//
// It starts from the exact sum, and adds the bounds of each change.
func (p *Profile) winsorisedSumBounds(numLow, numHigh uint64, floor, ceiling *countedInterval) (least, most exactSum) {
	least.addInt128(p.metadata.sum)
	most = least
	for i := range p.intervals {
		g := &p.intervals[i]
		if g.countBefore < numLow {
			count := min(g.count, numLow-g.countBefore)
			if g != floor { // within the same interval, the smallest possible change is 0
				least.add(floor.lower, count)
				least.add(g.upper.neg(), count)
			}
			most.add(floor.upper, count)
			most.add(g.lower.neg(), count)
		}
		if kept := p.metadata.count - numHigh; g.countBefore+g.count > kept {
			count := min(g.count, g.countBefore+g.count-kept)
			if g != ceiling {
				most.add(ceiling.upper, count)
				most.add(g.lower.neg(), count)
			}
			least.add(ceiling.lower, count)
			least.add(g.upper.neg(), count)
		}
	}
	return least, most
}

// Range returns the difference between two quantiles, Quantile(to) - Quantile(from). Range(0.25,
// 0.75) is the interquartile range. It panics unless 0 ≤ from ≤ to ≤ 1.
//
// The difference is never negative, so the interval is clamped at zero.
func (p *Profile) Range(from, to float64) Measure {
	if !(from <= to) {
		panic("sketch: quantiles out of order")
	}
	if p.metadata.count == 0 {
		return Measure{Empty: true}
	}
	low, high := quantile(p.orderStats, p.metadata.count, from), quantile(p.orderStats, p.metadata.count, to)
	var lower, upper, value exactSum
	lower.add(high.Lower, 1)
	lower.add(low.Upper.neg(), 1)
	if lower.isNegative() {
		lower = exactSum{}
	}
	upper.add(high.Upper, 1)
	upper.add(low.Lower.neg(), 1)
	value.add(high.Value, 1)
	value.add(low.Value.neg(), 1)
	n, e := value.big()
	estimate, _ := quotient(n, e, big.NewInt(1))
	return newMeasure(&lower, &upper, big.NewInt(1)).withEstimate(estimate, false, low.OpenBelow || high.OpenAbove)
}

// layeredSumDividedBy returns the sum of all values divided by n. The interval comes from the bins
// and explicit buckets, and the estimate from the sums that the senders reported.
func (p *Profile) layeredSumDividedBy(n uint64) Measure {
	o := p.overlappingBins
	s := o.sourceSketch
	var lower, upper exactSum
	// Keep the estimated sum doubled. Adding the midpoint of two bounds then needs no division.
	twice := s.layerSet.sum
	twice.multiply(2)
	isBase := s.count > 0
	for part := range s.baseAndLayers() {
		of := p // a layer that holds all values needs no Profile of its own
		if part != o.layerWithAllValues() {
			of = part.Profile()
		}
		l, u := of.sumBounds()
		lower.addSum(&l)
		upper.addSum(&u)
		if isBase {
			twice.addSum(&l)
			twice.addSum(&u)
		}
		isBase = false
	}
	if r := &s.layerSet.ranges; r.count > 0 {
		// Build a profile of the explicit buckets alone, so that their exact minimum and maximum
		// narrow the bounds.
		l, u := (&Sketch{layerSet: &layerSet{ranges: *r}}).Profile().sumBounds()
		lower.addSum(&l)
		upper.addSum(&u)
	}
	denominator := new(big.Int).SetUint64(n)
	numerator, exponent := twice.big()
	value, _ := quotient(numerator, exponent-1, denominator)
	return newMeasure(&lower, &upper, denominator).withEstimate(value, o.minIsUnbounded, o.maxIsUnbounded)
}

// withEstimate returns m with the given estimate, clamped to its interval. openBelow and openAbove
// make the interval unbounded on that side.
func (m Measure) withEstimate(value Real, openBelow, openAbove bool) Measure {
	if openBelow {
		m.Lower, m.Exact = Inf(-1), false
	}
	if openAbove {
		m.Upper, m.Exact = Inf(1), false
	}
	if m.Exact {
		return m
	}
	if value.Infinite() != 0 {
		value = edgeToNumber(value.Float64()).Real()
	}
	switch {
	case value.Cmp(m.Lower) < 0:
		value = m.Lower
	case value.Cmp(m.Upper) > 0:
		value = m.Upper
	}
	m.Value, m.MaxRelativeError = value, relativeErrorBound(value, m.Lower, m.Upper)
	return m
}

// meanEstimator estimates a trimmed or winsorised mean of a layered sketch. Other sketches use a
// nil meanEstimator, whose methods do nothing.
//
// It places each value at the midpoint of its interval. It then shifts the values until they add up
// to the sum that the senders reported. The shift is proportional to the square of the interval's
// width. If some values have no upper bound, only those are shifted.
type meanEstimator struct {
	overlappingBins  *overlappingBins
	maxIntervalWidth float64
	// A value is estimated as the midpoint of its interval plus share·midpointCorrection. The
	// method midpoint returns the share.
	midpointCorrection float64

	weightedSum, totalWeight float64
	openBelow, openAbove     bool
}

func (p *Profile) newMeanEstimator() *meanEstimator {
	if p.overlappingBins == nil {
		return nil
	}
	w := &meanEstimator{overlappingBins: p.overlappingBins}
	for i := range p.intervals {
		from, to := w.assumedEnds(&p.intervals[i])
		w.maxIntervalWidth = max(w.maxIntervalWidth, to-from)
	}
	rest, shares := p.Sum().Float64(), 0.0
	for i := range p.intervals {
		middle, share := w.midpoint(&p.intervals[i])
		n := float64(p.intervals[i].count)
		rest, shares = rest-float64(n*middle), shares+float64(n*share)
	}
	if offset := rest / shares; isFinite(offset) {
		w.midpointCorrection = offset
	}
	return w
}

func (w *meanEstimator) assumedEnds(g *countedInterval) (from, to float64) {
	low, high := g.lower.Float64(), g.upper.Float64()
	below, above := w.overlappingBins.unboundedEnds(g.lower, g.upper)
	if below {
		low = math.Inf(-1)
	}
	if above {
		high = math.Inf(1)
	}
	return assumedFiniteEnds(low, high)
}

// midpoint returns the midpoint of an interval, and the factor by which w.midpointCorrection
// applies to its values.
func (w *meanEstimator) midpoint(g *countedInterval) (middle, share float64) {
	from, to := w.assumedEnds(g)
	_, above := w.overlappingBins.unboundedEnds(g.lower, g.upper)
	if w.overlappingBins.maxIsUnbounded {
		share = float64(boolToInt(above))
	} else if ratio := (to - from) / w.maxIntervalWidth; isFinite(ratio) {
		share = float64(ratio * ratio)
	}
	return halfway(from, to), share
}

func (w *meanEstimator) add(g *countedInterval, weight int128) {
	if w == nil || weight.sign() == 0 {
		return
	}
	below, above := w.overlappingBins.unboundedEnds(g.lower, g.upper)
	w.openBelow, w.openAbove = w.openBelow || below, w.openAbove || above
	middle, share := w.midpoint(g)
	n := Real{integer: weight}.Float64()
	w.weightedSum += float64(n * (middle + float64(share*w.midpointCorrection)))
	w.totalWeight += n
}

// withEstimatedMean returns m with its value replaced by the estimated mean. If an averaged value
// is unbounded on one side, so is the result.
func (w *meanEstimator) withEstimatedMean(m Measure) Measure {
	if w == nil {
		return m
	}
	value := m.Value
	if mean := w.weightedSum / w.totalWeight; isFinite(mean) {
		value = realOf(mean)
	}
	return m.withEstimate(value, w.openBelow, w.openAbove)
}
