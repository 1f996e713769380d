package sketch

import "math/bits"

// level is one step of a mixture's cumulative weight: the values of one bin, or the exact minimum
// or maximum. Levels are sorted by value.
type level struct {
	kind     levelKind
	index    int32  // index of the bin
	holdsMax bool   // the bin contains the maximum, which has a level of its own
	upTo     uint64 // cumulative weight up to and including this level, rounded down for each part
}

type levelKind uint8

const (
	levelMin levelKind = iota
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

// addWeights adds one part's weights to m.binWeights. It rounds the cumulative weight at each bin,
// so that rounding errors do not accumulate.
func (m *Mixture) addWeights(part int) {
	p, d := m.parts[part], m.pooled.meta.binShift-m.parts[part].binShift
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
	m.zeroWeight += next(p.zeros)
	m.tmp = append(m.tmp[:0], p.positive...)
	for k := range m.tmp {
		m.tmp[k].count = next(m.tmp[k].count)
	}
	m.binWeights[positiveSide].addBins(m.tmp, d)
}

// buildLevels computes m.levels.
func (m *Mixture) buildLevels() {
	for i := range m.parts {
		m.addWeights(i)
	}
	head := &m.pooled.meta
	if head.min == head.max {
		m.levels = []level{{kind: levelMin, upTo: m.totalWeight * m.fixedPointUnit}}
		return
	}
	l := newLevelBuilder(m)
	side, weights := &m.pooled.sides[negativeSide], &m.binWeights[negativeSide]
	for i := side.to - 1; i >= side.from; i-- {
		l.add(levelNegative, i, side.at(i), weights.at(i))
	}
	l.add(levelZero, 0, head.zeros, m.zeroWeight)
	side, weights = &m.pooled.sides[positiveSide], &m.binWeights[positiveSide]
	for i := side.from; i < side.to; i++ {
		l.add(levelPositive, i, side.at(i), weights.at(i))
	}
	if l.maxCount > 0 {
		m.levels = append(m.levels, level{kind: levelMax, upTo: m.totalWeight * m.fixedPointUnit})
	}
}

// levelBuilder appends a mixture's levels, one bin at a time.
type levelBuilder struct {
	*Mixture
	minCount, maxCount uint64 // numbers of values known to equal the minimum, and the maximum
	weightBelowMax     uint64 // total weight without the values known to equal the maximum
	addedCount         uint64 // number of values added so far; upTo is their weight
	upTo               uint64
}

// newLevelBuilder starts the levels with the minimum, if that is exact.
func newLevelBuilder(m *Mixture) *levelBuilder {
	l, low := &levelBuilder{Mixture: m}, uint64(0)
	for i, p := range m.parts {
		lows, highs := m.countExtremes(p)
		l.minCount, l.maxCount = l.minCount+lows, l.maxCount+highs
		low, l.weightBelowMax = low+m.weightOf(i, lows), l.weightBelowMax+m.weightOf(i, p.count-highs)
	}
	if l.minCount > 0 {
		m.levels = append(m.levels, level{kind: levelMin, upTo: low})
	}
	return l
}

// add appends the level of a bin. The exact minimum and maximum have levels of their own, so a bin
// that holds nothing else gets none.
func (l *levelBuilder) add(kind levelKind, index int32, count, weight uint64) {
	if count == 0 {
		return
	}
	first := l.addedCount == 0
	l.addedCount, l.upTo = l.addedCount+count, l.upTo+weight
	v := level{kind: kind, index: index, upTo: l.upTo}
	if first {
		count -= l.minCount
	}
	if l.addedCount == l.pooled.meta.count && l.maxCount > 0 {
		v.holdsMax, v.upTo = true, l.weightBelowMax
		count -= l.maxCount
	}
	if count > 0 {
		l.levels = append(l.levels, v)
	}
}

// countExtremes returns how many values of p are known to equal the overall minimum, and the
// overall maximum. Each is 0 or 1.
func (m *Mixture) countExtremes(p *Sketch) (lows, highs uint64) {
	head := &m.pooled.meta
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
	if i < c.from || i >= c.to {
		return 0
	}
	return c.counts[i-c.base]
}
