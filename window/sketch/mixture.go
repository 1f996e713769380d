package sketch

import (
	"math/big"
	"math/bits"
	"sort"
	"strconv"
)

// Mixture is a weighted combination of sketches. Each sketch has a given weight, regardless of its
// number of values, and its values share that weight evenly. It is not safe for concurrent use.
//
// Weights are summed in fixed point, with the total scaled to about 2^62. Each sketch's share is
// rounded down by less than one unit. Where this rounding could change a quantile, exact fractions
// are used instead. So every tie is found, and the order of the sketches does not matter.
type Mixture struct {
	sketchAt         func(i int) *Sketch
	counts           []uint64 // of each sketch
	weights          []uint64
	totalWeight      uint64 // sum of the weights of all sketches
	fixedPointFactor uint64 // factor that converts a weight to fixed point, so that the total is about 2^62

	unweightedMerge      *Accumulator
	hasEqualValueWeights bool // all values have the same weight

	// The following fields are built on first use.
	binWeights  [2]denseBins // for each sign, the total weight in each bin of unweightedMerge
	zeroWeight  uint64       // the total weight of the zeros
	scratchBins []bin        // reusable buffer for the bin weights of one input sketch
	weightSteps []cumulativeWeightStep

	// merge of all sketches with weights in place of counts; built only if a sketch is layered
	weightedLayeredBins *overlappingBins
}

// NewMixture returns the weighted mixture of the sketches in parts. It keeps them, so they must not
// be modified. Each sketch needs at least one value, a positive weight, and at most the given
// precision. The weights must total at most 2^32. It panics for other weights, and if the precision
// is not between 5 and 8.
func NewMixture(precision int, parts []*Sketch, weights []uint64) *Mixture {
	return MixtureOf(precision, weights, func(i int) *Sketch { return parts[i] })
}

// MixtureOf is like NewMixture, but fetches the sketches on demand, as EnsembleOf does.
func MixtureOf(precision int, weights []uint64, part func(i int) *Sketch) *Mixture {
	m := &Mixture{sketchAt: part, weights: weights, unweightedMerge: NewAccumulator(precision), hasEqualValueWeights: true}
	m.counts = make([]uint64, len(weights))
	for i := range weights {
		p := part(i)
		m.counts[i] = p.Count()
		m.unweightedMerge.Merge(p)
		m.totalWeight += weights[i]
		if p.Empty() || weights[i] == 0 || m.totalWeight > 1<<32 {
			panic("sketch: weight out of range")
		}
		m.hasEqualValueWeights = m.hasEqualValueWeights && equalFractions(weights[i], p.Count(), weights[0], m.counts[0])
	}
	m.unweightedMerge.fitToMaxBins()
	m.fixedPointFactor = 1 << 62 / m.totalWeight
	return m
}

// equalFractions reports whether a/b = c/d.
func equalFractions(a, b, c, d uint64) bool {
	h1, l1 := bits.Mul64(a, d)
	h2, l2 := bits.Mul64(c, b)
	return h1 == h2 && l1 == l2
}

// Pooled returns the unweighted merge of all sketches in the mixture. The result is read-only.
func (m *Mixture) Pooled() *Accumulator { return m.unweightedMerge }

// Quantile returns the weighted q-quantile with its certified interval. That is the smallest value
// whose cumulative weight exceeds the fraction q of the total. If a value reaches that fraction
// exactly, the result is the mean of that value and the next. So 0 is the minimum, 0.5 the median
// and 1 the maximum, and the result is monotone in q.
//
// If all values have the same weight, Quantile returns Pooled().Quantile(q), which interpolates
// instead. That gives the same median, and other quantiles lie between the same two values.
//
// q is read as its shortest decimal representation. Quantile panics for q outside [0, 1].
func (m *Mixture) Quantile(q float64) Estimate {
	if m.hasEqualValueWeights {
		return m.unweightedMerge.Quantile(q)
	}
	return m.quantile(shortestDecimal(q))
}

// NearestRank returns the first sorted value at which the cumulative weight reaches the fraction q
// of the total, with its certified interval. It never averages two values. It panics for q outside
// [0, 1].
func (m *Mixture) NearestRank(q float64) Estimate {
	if m.hasEqualValueWeights {
		return m.unweightedMerge.NearestRank(q)
	}
	if m.unweightedMerge.isLayered() {
		return m.layeredQuantile(shortestDecimal(q), true)
	}
	k, rank, _ := m.findWeightStep(shortestDecimal(q))
	return m.orderStat(k, rank).estimate()
}

// MedianBeside bounds how far missing values could move the median. weight is the total weight of
// the missing values. The bounds hold even if they all lie below the median, or all above. It
// panics unless weight is less than the mixture's total weight.
func (m *Mixture) MedianBeside(weight uint64) (lower, upper Number) {
	if weight >= m.totalWeight {
		panic("sketch: weight out of range")
	}
	fractionOf := func(w uint64) *big.Rat { return big.NewRat(int64(w), int64(2*m.totalWeight)) }
	return m.quantile(fractionOf(m.totalWeight - weight)).Lower, m.quantile(fractionOf(m.totalWeight + weight)).Upper
}

// quantile returns the weighted quantile at an exact fraction, without the shortcut for equal
// weights.
func (m *Mixture) quantile(fraction *big.Rat) Estimate {
	if m.unweightedMerge.isLayered() {
		return m.layeredQuantile(fraction, false)
	}
	k, rank, tie := m.findWeightStep(fraction)
	a := m.orderStat(k, rank)
	if tie && k+1 < len(m.weightSteps) {
		return a.interpolate(m.orderStat(k+1, 0), 0.5)
	}
	return a.estimate()
}

func checkQuantileRange(fraction *big.Rat) {
	if fraction.Sign() < 0 || fraction.Cmp(big.NewRat(1, 1)) > 0 {
		panic("sketch: q out of range")
	}
}

// findWeightStep finds the bin that contains a weighted quantile. It returns that bin's index in
// m.weightSteps, and the quantile's target weight in fixed point. It also reports whether the bin's
// cumulative weight equals the target exactly.
func (m *Mixture) findWeightStep(fraction *big.Rat) (k int, rank uint64, exactly bool) {
	checkQuantileRange(fraction)
	if m.weightSteps == nil {
		m.buildWeightSteps()
	}
	rank = ceilFractionOf(fraction, m.totalWeight*m.fixedPointFactor)
	// Because of rounding, a stored cumulative weight is too low by less than 1 per sketch. So the
	// stored weights only narrow the search to a range of bins. Exact arithmetic decides within
	// that range.
	slack := uint64(len(m.weights))
	first := sort.Search(len(m.weightSteps), func(k int) bool { return m.weightSteps[k].cumulativeWeight+slack >= rank })
	last := sort.Search(len(m.weightSteps), func(k int) bool { return m.weightSteps[k].cumulativeWeight >= rank })
	if first == last && m.weightSteps[last].cumulativeWeight > rank {
		return last, rank, false
	}
	k = first + sort.Search(last-first, func(k int) bool { return m.compareWeightAtStep(first+k, fraction) >= 0 })
	return k, rank, m.compareWeightAtStep(k, fraction) == 0
}

// orderStat estimates the value at which the cumulative weight reaches a target. rank is that
// target in fixed point, and m.weightSteps[k] is the bin that contains the value.
func (m *Mixture) orderStat(k int, rank uint64) orderStat {
	step, head := &m.weightSteps[k], &m.unweightedMerge.metadata
	sign := positiveSign
	switch step.kind {
	case stepMin:
		return exactOrderStat(head.min)
	case stepMax:
		return exactOrderStat(head.max)
	case stepZero:
		return exactOrderStat(Number{})
	case stepNegative:
		sign = negativeSign
	}
	below := uint64(0)
	if k > 0 {
		below = m.weightSteps[k-1].cumulativeWeight
	}
	weight := max(1, step.cumulativeWeight-below)
	j := min(max(rank, below+1)-below, weight)
	weights := &m.binWeights[sign]
	return head.orderStatInBin(bin{step.binIndex, weight}, step.kind == stepNegative, j, weights.countAt(step.binIndex-1), weights.countAt(step.binIndex+1))
}

// cumulativeWeightStep is one step of a mixture's cumulative weight: the values of one bin, or the
// exact minimum or maximum. Steps are sorted by value.
type cumulativeWeightStep struct {
	kind        weightStepKind
	binIndex    int32
	containsMax bool // true if this bin also holds the exact maximum, whose weight is counted separately
	// weight of all values up to and including this bin, in fixed point and rounded down
	cumulativeWeight uint64
}

type weightStepKind uint8

const (
	stepMin weightStepKind = iota
	stepNegative
	stepZero
	stepPositive
	stepMax
)

// weightOf returns the weight of n values of one sketch of the mixture, in fixed point and rounded
// down.
func (m *Mixture) weightOf(part int, n uint64) uint64 {
	high, low := bits.Mul64(n, m.weights[part]*m.fixedPointFactor)
	w, _ := bits.Div64(high, low, m.counts[part])
	return w
}

// addSketchWeights adds the weight of each bin of one sketch to m.binWeights. It rounds the
// cumulative weight at each bin, so that rounding errors do not accumulate.
func (m *Mixture) addSketchWeights(part int, p *Sketch) {
	d := m.unweightedMerge.metadata.binShift - p.binShift
	var n, before uint64
	next := func(count uint64) uint64 {
		n += count
		w := m.weightOf(part, n) - before
		before += w
		return w
	}
	m.scratchBins = append(m.scratchBins[:0], p.negative...)
	for k := len(m.scratchBins) - 1; k >= 0; k-- {
		m.scratchBins[k].count = next(m.scratchBins[k].count)
	}
	m.binWeights[negativeSign].addBins(m.scratchBins, d)
	m.zeroWeight += next(p.zeroCount)
	m.scratchBins = append(m.scratchBins[:0], p.positive...)
	for k := range m.scratchBins {
		m.scratchBins[k].count = next(m.scratchBins[k].count)
	}
	m.binWeights[positiveSign].addBins(m.scratchBins, d)
}

// buildWeightSteps fills m.weightSteps with the cumulative weight of each bin, in ascending order
// of value.
func (m *Mixture) buildWeightSteps() {
	builder := newWeightStepBuilder(m)
	head := &m.unweightedMerge.metadata
	if head.min == head.max {
		m.weightSteps = []cumulativeWeightStep{{kind: stepMin, cumulativeWeight: m.totalWeight * m.fixedPointFactor}}
		return
	}
	sign, weights := &m.unweightedMerge.binsBySign[negativeSign], &m.binWeights[negativeSign]
	for i := sign.usedTo - 1; i >= sign.usedFrom; i-- {
		builder.add(stepNegative, i, sign.countAt(i), weights.countAt(i))
	}
	builder.add(stepZero, 0, head.zeroCount, m.zeroWeight)
	sign, weights = &m.unweightedMerge.binsBySign[positiveSign], &m.binWeights[positiveSign]
	for i := sign.usedFrom; i < sign.usedTo; i++ {
		builder.add(stepPositive, i, sign.countAt(i), weights.countAt(i))
	}
	if builder.valuesAtMaxCount > 0 {
		m.weightSteps = append(m.weightSteps, cumulativeWeightStep{kind: stepMax, cumulativeWeight: m.totalWeight * m.fixedPointFactor})
	}
}

// weightStepBuilder builds a mixture's list of cumulative weights (weightSteps), one bin at a time.
type weightStepBuilder struct {
	*Mixture
	// numbers of values that are known to equal the overall minimum and the overall maximum
	valuesAtMinCount, valuesAtMaxCount uint64
	// fixed-point weight of all values except those known to equal the maximum
	weightBelowMax   uint64
	addedValueCount  uint64 // number of values in the bins added so far
	cumulativeWeight uint64
}

// newWeightStepBuilder adds up the weights of all sketches, and returns a builder for m.weightSteps. If the
// minimum is exact, it appends the step for the minimum.
func newWeightStepBuilder(m *Mixture) *weightStepBuilder {
	l, low := &weightStepBuilder{Mixture: m}, uint64(0)
	for i := range m.weights {
		p := m.sketchAt(i)
		m.addSketchWeights(i, p)

		lows, highs := m.countValuesAtExtremes(p)
		l.valuesAtMinCount, l.valuesAtMaxCount = l.valuesAtMinCount+lows, l.valuesAtMaxCount+highs
		low, l.weightBelowMax = low+m.weightOf(i, lows), l.weightBelowMax+m.weightOf(i, p.count-highs)
	}
	if l.valuesAtMinCount > 0 {
		m.weightSteps = append(m.weightSteps, cumulativeWeightStep{kind: stepMin, cumulativeWeight: low})
	}
	return l
}

// add appends a bin and its cumulative weight to weightSteps. It omits a bin that holds only the
// exact minimum or maximum, because these have entries of their own.
func (l *weightStepBuilder) add(kind weightStepKind, index int32, count, weight uint64) {
	if count == 0 {
		return
	}
	first := l.addedValueCount == 0
	l.addedValueCount, l.cumulativeWeight = l.addedValueCount+count, l.cumulativeWeight+weight
	v := cumulativeWeightStep{kind: kind, binIndex: index, cumulativeWeight: l.cumulativeWeight}
	if first {
		count -= l.valuesAtMinCount
	}
	if l.addedValueCount == l.unweightedMerge.metadata.count && l.valuesAtMaxCount > 0 {
		v.containsMax, v.cumulativeWeight = true, l.weightBelowMax
		count -= l.valuesAtMaxCount
	}
	if count > 0 {
		l.weightSteps = append(l.weightSteps, v)
	}
}

// countValuesAtExtremes reports whether p holds the exact minimum of the mixture, and whether it
// holds the exact maximum. Each result is 1 if so, and 0 otherwise.
func (m *Mixture) countValuesAtExtremes(p *Sketch) (lows, highs uint64) {
	head := &m.unweightedMerge.metadata
	if head.inexactExtremes {
		return 0, 0
	}
	if p.min == head.min {
		lows = 1
	}
	if p.max == head.max {
		highs = 1
	}
	return lows, highs
}

// countAt returns the count of the bin with index i.
func (c *denseBins) countAt(i int32) uint64 {
	if i < c.usedFrom || i >= c.usedTo {
		return 0
	}
	return c.counts[i-c.firstIndex]
}

// shortestDecimal returns the shortest decimal that parses to q, as an exact fraction. It panics if
// q is not finite.
func shortestDecimal(q float64) *big.Rat {
	r, ok := new(big.Rat).SetString(strconv.FormatFloat(q, 'e', -1, 64))
	if !ok {
		panic("sketch: q out of range")
	}
	return r
}

// compareWeightAtStep compares the cumulative weight of m.weightSteps[k] with a fraction of the
// total, in exact arithmetic. It visits all bins, so it is used only where the rounded weights
// cannot decide.
func (m *Mixture) compareWeightAtStep(k int, fraction *big.Rat) int {
	return m.compareWeightExactly(func(p *Sketch) uint64 { return m.countUpTo(p, &m.weightSteps[k]) }, fraction)
}

// compareWeightExactly compares the weight of a subset of the values with a fraction of the total
// weight, without rounding. The callback returns how many values of a sketch are in the subset.
func (m *Mixture) compareWeightExactly(count func(*Sketch) uint64, fraction *big.Rat) int {
	// Each sketch contributes a fraction. Add the fractions with equal denominators first, which
	// keeps the common denominator small.
	byDenominator := make(map[uint64]*big.Int)
	term, factor := new(big.Int), new(big.Int)
	for i, all := range m.counts {
		n := count(m.sketchAt(i))
		if n == 0 {
			continue
		}
		g := gcd(n, all)
		sum := byDenominator[all/g]
		if sum == nil {
			sum = new(big.Int)
			byDenominator[all/g] = sum
		}
		sum.Add(sum, term.Mul(term.SetUint64(n/g), factor.SetUint64(m.weights[i])))
	}
	terms := make([]ratio, 0, len(byDenominator))
	for d, n := range byDenominator {
		terms = append(terms, ratio{n, new(big.Int).SetUint64(d)})
	}
	// Compare the sum with fraction·totalWeight by cross-multiplying.
	all := addRatios(terms)
	wanted := new(big.Int).SetUint64(m.totalWeight)
	wanted.Mul(wanted, fraction.Num()).Mul(wanted, all.denominator)
	return all.numerator.Mul(all.numerator, fraction.Denom()).Cmp(wanted)
}

// countUpTo returns the number of values of p that are included in step.cumulativeWeight.
func (m *Mixture) countUpTo(p *Sketch, step *cumulativeWeightStep) (n uint64) {
	lows, highs := m.countValuesAtExtremes(p)
	switch {
	case step.kind == stepMin:
		return lows
	case step.kind == stepMax:
		return p.count
	case step.containsMax:
		return p.count - highs
	}
	d := m.unweightedMerge.metadata.binShift - p.binShift
	for k := len(p.negative) - 1; k >= 0; k-- {
		if step.kind == stepNegative && p.negative[k].index>>d < step.binIndex {
			return n
		}
		n += p.negative[k].count
	}
	if step.kind == stepNegative {
		return n
	}
	n += p.zeroCount
	for k := 0; step.kind == stepPositive && k < len(p.positive) && p.positive[k].index>>d <= step.binIndex; k++ {
		n += p.positive[k].count
	}
	return n
}

// ratio is a non-negative fraction, not necessarily in lowest terms.
type ratio struct{ numerator, denominator *big.Int }

// addRatios sums the fractions by divide and conquer, which needs few multiplications of long
// numbers.
func addRatios(rs []ratio) ratio {
	switch len(rs) {
	case 0:
		return ratio{new(big.Int), big.NewInt(1)}
	case 1:
		return rs[0]
	}
	a, b := addRatios(rs[:len(rs)/2]), addRatios(rs[len(rs)/2:])
	left, right := new(big.Int).Mul(a.numerator, b.denominator), new(big.Int).Mul(b.numerator, a.denominator)
	return ratio{left.Add(left, right), new(big.Int).Mul(a.denominator, b.denominator)}
}

// gcd returns the greatest common divisor of two numbers above zero.
func gcd(a, b uint64) uint64 {
	twos := bits.TrailingZeros64(a | b)
	a >>= bits.TrailingZeros64(a)
	for b != 0 {
		b >>= bits.TrailingZeros64(b)
		if a > b {
			a, b = b, a
		}
		b -= a
	}
	return a << twos
}
