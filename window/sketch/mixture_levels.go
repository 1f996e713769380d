package sketch

import "math/bits"

// level is the values of one bin, or the least or the greatest value, which are
// known. Levels ascend.
type level struct {
	kind  levelKind
	index int32  // of the bin
	last  bool   // the greatest value lies in the bin, and is left out of it
	upTo  uint64 // weight of all levels up to this one, rounded down for each part
}

type levelKind uint8

const (
	least levelKind = iota
	inNegative
	isZero
	inPositive
	greatest
)

// weightOf returns what n values of a part weigh, rounded down.
func (m *Mixture) weightOf(part int, n uint64) uint64 {
	high, low := bits.Mul64(n, m.weights[part]*m.unit)
	w, _ := bits.Div64(high, low, m.parts[part].Count())
	return w
}

// weigh adds the weights of a part. What is rounded is the weight of all its values
// up to a bin, so that roundings do not add up over bins.
func (m *Mixture) weigh(part int) {
	p, d := m.parts[part], m.pooled.head.shift-m.parts[part].shift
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
	m.bins[negativeSide].addBins(m.tmp, d)
	m.zeros += next(p.zeros)
	m.tmp = append(m.tmp[:0], p.positive...)
	for k := range m.tmp {
		m.tmp[k].count = next(m.tmp[k].count)
	}
	m.bins[positiveSide].addBins(m.tmp, d)
}

// lay lays out the levels.
func (m *Mixture) lay() {
	for i := range m.parts {
		m.weigh(i)
	}
	head := &m.pooled.head
	if head.min == head.max {
		m.levels = []level{{kind: least, upTo: m.whole * m.unit}}
		return
	}
	l := newLayout(m)
	side, weights := &m.pooled.sides[negativeSide], &m.bins[negativeSide]
	for i := side.to - 1; i >= side.from; i-- {
		l.add(inNegative, i, side.at(i), weights.at(i))
	}
	l.add(isZero, 0, head.zeros, m.zeros)
	side, weights = &m.pooled.sides[positiveSide], &m.bins[positiveSide]
	for i := side.from; i < side.to; i++ {
		l.add(inPositive, i, side.at(i), weights.at(i))
	}
	if l.highs > 0 {
		m.levels = append(m.levels, level{kind: greatest, upTo: m.whole * m.unit})
	}
}

// layout adds one bin after the other to the levels of a mixture.
type layout struct {
	*Mixture
	lows, highs uint64 // values known to be the least, and the greatest
	rest        uint64 // weight of all but the greatest
	placed      uint64 // values in levels so far, and their weight
	upTo        uint64
}

// newLayout begins with the least value, where it is known.
func newLayout(m *Mixture) *layout {
	l, low := &layout{Mixture: m}, uint64(0)
	for i, p := range m.parts {
		lows, highs := m.extremes(p)
		l.lows, l.highs = l.lows+lows, l.highs+highs
		low, l.rest = low+m.weightOf(i, lows), l.rest+m.weightOf(i, p.count-highs)
	}
	if l.lows > 0 {
		m.levels = append(m.levels, level{kind: least, upTo: low})
	}
	return l
}

// add adds a bin, without the least and the greatest value, which are levels of their
// own. A bin that holds nothing else is none.
func (l *layout) add(kind levelKind, index int32, count, weight uint64) {
	if count == 0 {
		return
	}
	first := l.placed == 0
	l.placed, l.upTo = l.placed+count, l.upTo+weight
	v := level{kind: kind, index: index, upTo: l.upTo}
	if first {
		count -= l.lows
	}
	if l.placed == l.pooled.head.count && l.highs > 0 {
		v.last, v.upTo = true, l.rest
		count -= l.highs
	}
	if count > 0 {
		l.levels = append(l.levels, v)
	}
}

// extremes returns how many values of a part are known to be the least of all, and
// how many to be the greatest: one at most.
func (m *Mixture) extremes(p *Sketch) (lows, highs uint64) {
	head := &m.pooled.head
	if head.bounds {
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

// at returns the count of a bin.
func (c *counters) at(i int32) uint64 {
	if i < c.from || i >= c.to {
		return 0
	}
	return c.counts[i-c.base]
}
