package sketch

import (
	"math/big"
	"math/bits"
	"sort"
	"strconv"
)

// Mixture is a weighted combination of sketches, called its parts. Each part has a given weight,
// regardless of its number of values, and its values share that weight evenly. It is not safe for
// concurrent use.
//
// Weights are summed in fixed point, with the total scaled to about 2^62, and each part rounded
// down by less than one unit. If that cannot decide on which side of a quantile a value lies, exact
// fractions do. So every tie is found, and the order of the parts does not matter.
type Mixture struct {
	parts          []*Sketch
	weights        []uint64
	totalWeight    uint64 // sum of the weights of all parts
	fixedPointUnit uint64 // fixed-point value of a weight of 1

	unweightedMerge *Accumulator
	equalWeights    bool // all values have the same weight

	// The following fields are built on first use.
	binWeights  [2]denseBins // for each sign, the total weight in each bin of pooled
	zeroWeight  uint64       // the total weight of the zeros
	tmp         []bin        // scratch for the bin weights of one part
	weightSteps []cumulativeWeightStep

	weightedLayers *overlappingBins // used instead of bins and levels if a part is layered
}

// NewMixture returns the mixture of parts. It keeps them, so they must not be modified. Each part
// needs at least one value, a positive weight, and at most the given precision. The weights must
// total at most 2^32. It panics for other weights, and if the precision is not between 5 and 8.
func NewMixture(precision int, parts []*Sketch, weights []uint64) *Mixture {
	m := &Mixture{parts: parts, weights: weights, unweightedMerge: NewAccumulator(precision), equalWeights: true}
	for i, p := range parts {
		m.unweightedMerge.Merge(p)
		m.totalWeight += weights[i]
		if p.Empty() || weights[i] == 0 || m.totalWeight > 1<<32 {
			panic("sketch: weight out of range")
		}
		m.equalWeights = m.equalWeights && equalFractions(weights[i], p.Count(), weights[0], parts[0].Count())
	}
	m.unweightedMerge.fitToMaxBins()
	m.fixedPointUnit = 1 << 62 / m.totalWeight
	return m
}

// equalFractions reports whether a/b = c/d.
func equalFractions(a, b, c, d uint64) bool {
	h1, l1 := bits.Mul64(a, d)
	h2, l2 := bits.Mul64(c, b)
	return h1 == h2 && l1 == l2
}

// Pooled returns the unweighted merge of all parts. The result is read-only.
func (m *Mixture) Pooled() *Accumulator { return m.unweightedMerge }

// Quantile returns the weighted q-quantile with its certified interval. That is the first sorted
// value at which the cumulative weight exceeds the fraction q of the total. If the cumulative
// weight equals that fraction exactly at some value, it is the mean of that value and the next. So
// 0 is the minimum, 0.5 the median and 1 the maximum, and the result is monotone in q. q is taken
// as its shortest decimal representation.
//
// If all values have the same weight, Quantile returns the quantile of Pooled. The two definitions
// agree for the median, and otherwise lie between the same two values.
//
// It panics for q outside [0, 1].
func (m *Mixture) Quantile(q float64) Estimate {
	if m.equalWeights {
		return m.unweightedMerge.Quantile(q)
	}
	return m.quantile(shortestDecimal(q))
}

// NearestRank returns the first sorted value at which the cumulative weight reaches the fraction q
// of the total. It never averages two values, and is otherwise like Quantile.
func (m *Mixture) NearestRank(q float64) Estimate {
	if m.equalWeights {
		return m.unweightedMerge.NearestRank(q)
	}
	if m.unweightedMerge.isLayered() {
		return m.layeredQuantile(shortestDecimal(q), true)
	}
	k, rank, _ := m.findWeightStep(shortestDecimal(q))
	return m.orderStat(k, rank).estimate()
}

// MedianBeside bounds the median of the mixture together with unknown further values of the given
// total weight. The bounds hold even if those values all lie below the median, or all above. It
// panics unless weight is less than the mixture's total weight.
func (m *Mixture) MedianBeside(weight uint64) (lower, upper Number) {
	if weight >= m.totalWeight {
		panic("sketch: weight out of range")
	}
	part := func(w uint64) *big.Rat { return big.NewRat(int64(w), int64(2*m.totalWeight)) }
	return m.quantile(part(m.totalWeight - weight)).Lower, m.quantile(part(m.totalWeight + weight)).Upper
}

// quantile returns the weighted quantile at an exact fraction, without the shortcut for equal
// weights.
func (m *Mixture) quantile(part *big.Rat) Estimate {
	if m.unweightedMerge.isLayered() {
		return m.layeredQuantile(part, false)
	}
	k, rank, tie := m.findWeightStep(part)
	a := m.orderStat(k, rank)
	if tie && k+1 < len(m.weightSteps) {
		return a.interpolate(m.orderStat(k+1, 0), 0.5)
	}
	return a.estimate()
}

func checkFraction(part *big.Rat) {
	if part.Sign() < 0 || part.Cmp(big.NewRat(1, 1)) > 0 {
		panic("sketch: q out of range")
	}
}

// findWeightStep returns the first level at which the cumulative weight reaches the given fraction of
// the total. It also returns that fraction in fixed point, and whether the level reaches it
// exactly.
func (m *Mixture) findWeightStep(part *big.Rat) (k int, rank uint64, exactly bool) {
	checkFraction(part)
	if m.weightSteps == nil {
		m.buildWeightSteps()
	}
	rank = ceilFractionOf(part, m.totalWeight*m.fixedPointUnit)
	// Each part's weight is rounded down by less than 1. So a level with upTo ≥ rank certainly
	// reaches the fraction, and one with upTo+slack < rank certainly does not.
	slack := uint64(len(m.parts))
	first := sort.Search(len(m.weightSteps), func(k int) bool { return m.weightSteps[k].cumulativeWeight+slack >= rank })
	last := sort.Search(len(m.weightSteps), func(k int) bool { return m.weightSteps[k].cumulativeWeight >= rank })
	if first == last && m.weightSteps[last].cumulativeWeight > rank {
		return last, rank, false
	}
	k = first + sort.Search(last-first, func(k int) bool { return m.compareWeightAtStep(first+k, part) >= 0 })
	return k, rank, m.compareWeightAtStep(k, part) == 0
}

// orderStat estimates the value in level k at the given fixed-point cumulative weight.
func (m *Mixture) orderStat(k int, rank uint64) orderStat {
	l, head := &m.weightSteps[k], &m.unweightedMerge.metadata
	side := positiveSide
	switch l.kind {
	case levelMin:
		return exactOrderStat(head.min)
	case levelMax:
		return exactOrderStat(head.max)
	case levelZero:
		return exactOrderStat(Number{})
	case levelNegative:
		side = negativeSide
	}
	below := uint64(0)
	if k > 0 {
		below = m.weightSteps[k-1].cumulativeWeight
	}
	weight := max(1, l.cumulativeWeight-below)
	j := min(max(rank, below+1)-below, weight)
	weights := &m.binWeights[side]
	return head.orderStatInBin(bin{l.binIndex, weight}, l.kind == levelNegative, j, weights.at(l.binIndex-1), weights.at(l.binIndex+1))
}

// cumulativeWeightStep is one step of a mixture's cumulative weight: the values of one bin, or the exact minimum
// or maximum. Levels are sorted by value.
type cumulativeWeightStep struct {
	kind             weightStepKind
	binIndex         int32  // index of the bin
	containsMax      bool   // the bin contains the maximum, which has a level of its own
	cumulativeWeight uint64 // cumulative weight up to and including this level, rounded down for each part
}

type weightStepKind uint8

const (
	levelMin weightStepKind = iota
	levelNegative
	levelZero
	levelPositive
	levelMax
)

// weightOf returns the fixed-point weight of n values of a part, rounded down.
func (m *Mixture) weightOf(part int, n uint64) uint64 {
	high, low := bits.Mul64(n, m.weights[part]*m.fixedPointUnit)
	w, _ := bits.Div64(high, low, m.parts[part].Count())
	return w
}

// addPartWeights adds one part's weights to m.binWeights. It rounds the cumulative weight at each bin,
// so that rounding errors do not accumulate.
func (m *Mixture) addPartWeights(part int) {
	p, d := m.parts[part], m.unweightedMerge.metadata.binShift-m.parts[part].binShift
	var n, before uint64
	next := func(count uint64) uint64 {
		n += count
		w := m.weightOf(part, n) - before
		before += w
		return w
	}
	m.tmp = append(m.tmp[:0], p.negative...)
	for k := len(m.tmp) - 1; k >= 0; k-- {
		m.tmp[k].count = next(m.tmp[k].count)
	}
	m.binWeights[negativeSide].addBins(m.tmp, d)
	m.zeroWeight += next(p.zeroCount)
	m.tmp = append(m.tmp[:0], p.positive...)
	for k := range m.tmp {
		m.tmp[k].count = next(m.tmp[k].count)
	}
	m.binWeights[positiveSide].addBins(m.tmp, d)
}

// buildWeightSteps computes m.weightSteps.
func (m *Mixture) buildWeightSteps() {
	for i := range m.parts {
		m.addPartWeights(i)
	}
	head := &m.unweightedMerge.metadata
	if head.min == head.max {
		m.weightSteps = []cumulativeWeightStep{{kind: levelMin, cumulativeWeight: m.totalWeight * m.fixedPointUnit}}
		return
	}
	l := newLevelBuilder(m)
	side, weights := &m.unweightedMerge.binsBySign[negativeSide], &m.binWeights[negativeSide]
	for i := side.to - 1; i >= side.usedFrom; i-- {
		l.add(levelNegative, i, side.at(i), weights.at(i))
	}
	l.add(levelZero, 0, head.zeroCount, m.zeroWeight)
	side, weights = &m.unweightedMerge.binsBySign[positiveSide], &m.binWeights[positiveSide]
	for i := side.usedFrom; i < side.to; i++ {
		l.add(levelPositive, i, side.at(i), weights.at(i))
	}
	if l.maxCount > 0 {
		m.weightSteps = append(m.weightSteps, cumulativeWeightStep{kind: levelMax, cumulativeWeight: m.totalWeight * m.fixedPointUnit})
	}
}

// weightStepBuilder appends a mixture's levels, one bin at a time.
type weightStepBuilder struct {
	*Mixture
	minCount, maxCount uint64 // numbers of values known to equal the minimum, and the maximum
	weightBelowMax     uint64 // total weight without the values known to equal the maximum
	addedCount         uint64 // number of values added so far; upTo is their weight
	cumulativeWeight   uint64
}

// newLevelBuilder starts the levels with the minimum, if that is exact.
func newLevelBuilder(m *Mixture) *weightStepBuilder {
	l, low := &weightStepBuilder{Mixture: m}, uint64(0)
	for i, p := range m.parts {
		lows, highs := m.countValuesAtExtremes(p)
		l.minCount, l.maxCount = l.minCount+lows, l.maxCount+highs
		low, l.weightBelowMax = low+m.weightOf(i, lows), l.weightBelowMax+m.weightOf(i, p.count-highs)
	}
	if l.minCount > 0 {
		m.weightSteps = append(m.weightSteps, cumulativeWeightStep{kind: levelMin, cumulativeWeight: low})
	}
	return l
}

// add appends the level of a bin. The exact minimum and maximum have levels of their own, so a bin
// that holds nothing else gets none.
func (l *weightStepBuilder) add(kind weightStepKind, index int32, count, weight uint64) {
	if count == 0 {
		return
	}
	first := l.addedCount == 0
	l.addedCount, l.cumulativeWeight = l.addedCount+count, l.cumulativeWeight+weight
	v := cumulativeWeightStep{kind: kind, binIndex: index, cumulativeWeight: l.cumulativeWeight}
	if first {
		count -= l.minCount
	}
	if l.addedCount == l.unweightedMerge.metadata.count && l.maxCount > 0 {
		v.containsMax, v.cumulativeWeight = true, l.weightBelowMax
		count -= l.maxCount
	}
	if count > 0 {
		l.weightSteps = append(l.weightSteps, v)
	}
}

// countValuesAtExtremes returns how many values of p are known to equal the overall minimum, and the
// overall maximum. Each is 0 or 1.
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

// at returns the count of the bin with index i.
func (c *denseBins) at(i int32) uint64 {
	if i < c.usedFrom || i >= c.to {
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

// compareWeightAtStep compares the cumulative weight up to level k with a fraction of the total, exactly.
// It visits all bins, so it is used only where the rounded weights in m.weightSteps cannot decide.
func (m *Mixture) compareWeightAtStep(k int, part *big.Rat) int {
	return m.compareWeightExactly(func(p *Sketch) uint64 { return m.countUpTo(p, &m.weightSteps[k]) }, part)
}

// compareWeightExactly compares the weight of count(p) values of each part p with a fraction of the total
// weight, in exact arithmetic.
func (m *Mixture) compareWeightExactly(count func(*Sketch) uint64, part *big.Rat) int {
	// First add the terms that share a denominator, as those of parts with equal counts do. That
	// keeps the common denominator small.
	byDenominator := make(map[uint64]*big.Int)
	term, factor := new(big.Int), new(big.Int)
	for i, p := range m.parts {
		n, all := count(p), p.Count()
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
	// Compare the sum with part·totalWeight by cross-multiplying.
	all := addRatios(terms)
	wanted := new(big.Int).SetUint64(m.totalWeight)
	wanted.Mul(wanted, part.Num()).Mul(wanted, all.denominator)
	return all.numerator.Mul(all.numerator, part.Denom()).Cmp(wanted)
}

// countUpTo returns the number of values of p in all levels up to and including l.
func (m *Mixture) countUpTo(p *Sketch, l *cumulativeWeightStep) (n uint64) {
	lows, highs := m.countValuesAtExtremes(p)
	switch {
	case l.kind == levelMin:
		return lows
	case l.kind == levelMax:
		return p.count
	case l.containsMax:
		return p.count - highs
	}
	d := m.unweightedMerge.metadata.binShift - p.binShift
	for k := len(p.negative) - 1; k >= 0; k-- {
		if l.kind == levelNegative && p.negative[k].index>>d < l.binIndex {
			return n
		}
		n += p.negative[k].count
	}
	if l.kind == levelNegative {
		return n
	}
	n += p.zeroCount
	for k := 0; l.kind == levelPositive && k < len(p.positive) && p.positive[k].index>>d <= l.binIndex; k++ {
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
