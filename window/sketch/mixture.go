package sketch

import (
	"math/big"
	"math/bits"
	"sort"
)

// Mixture is several sketches taken together where each weighs what it is given,
// however many values it has: its values share its weight evenly. It is not safe
// for concurrent use.
//
// Weights are added up as whole numbers of 2^62 parts of all, each part of the
// mixture rounded down by less than one; where that leaves open on which side of a
// quantile a value lies, fractions of whole numbers decide. So every tie is found,
// and the order of the parts changes nothing.
type Mixture struct {
	parts   []*Sketch
	weights []uint64
	whole   uint64 // sum of the weights
	unit    uint64 // what a weight of 1 is counted as

	pooled *Accumulator
	even   bool // every value weighs the same

	// Laid out once they are needed.
	bins   [2]counters // by side: the weight of each bin of pooled
	zeros  uint64      // the weight of the values that are zero
	tmp    []bin       // the weights of one part
	levels []level

	weighted *overlay // in place of those, if a part is layered
}

// NewMixture returns the mixture of parts, which it keeps and which are not to be
// changed. Each has a value at least and a weight above zero, and a precision that
// is at most the given one; all weights together are at most 2^32. It panics for
// other weights, and if the precision is none of 5 to 8.
func NewMixture(precision int, parts []*Sketch, weights []uint64) *Mixture {
	m := &Mixture{parts: parts, weights: weights, pooled: NewAccumulator(precision), even: true}
	for i, p := range parts {
		m.pooled.Merge(p)
		m.whole += weights[i]
		if p.Empty() || weights[i] == 0 || m.whole > 1<<32 {
			panic("sketch: weight out of range")
		}
		m.even = m.even && sameQuotient(weights[i], p.Count(), weights[0], parts[0].Count())
	}
	m.pooled.fit()
	m.unit = 1 << 62 / m.whole
	return m
}

// sameQuotient tells whether a/b = c/d.
func sameQuotient(a, b, c, d uint64) bool {
	h1, l1 := bits.Mul64(a, d)
	h2, l2 := bits.Mul64(c, b)
	return h1 == h2 && l1 == l2
}

// Pooled returns the merge of all parts, in which each value weighs the same. It is
// only to be read.
func (m *Mixture) Pooled() *Accumulator { return m.pooled }

// Quantile returns the q-quantile, 0 ≤ q ≤ 1, with the interval that is certain to
// hold it: the first of the sorted values up to which all weigh more than the part
// q of the whole. Where those up to some value weigh exactly that, it is the mean of
// this value and the next. So 0 is the minimum, 0.5 the median and 1 the maximum,
// and a greater q never gives a smaller value. q counts as the shortest decimal that
// reads as it.
//
// Where all values weigh the same, it is the quantile of Pooled: for the median that
// is no difference, and any other lies between the same two values.
//
// It panics for q outside [0, 1].
func (m *Mixture) Quantile(q float64) Estimate {
	if m.even {
		return m.pooled.Quantile(q)
	}
	return m.quantile(decimal(q))
}

// NearestRank returns the first of the sorted values up to which all weigh the part
// q of the whole, or more: a value that was added. All else is as for Quantile.
func (m *Mixture) NearestRank(q float64) Estimate {
	if m.even {
		return m.pooled.NearestRank(q)
	}
	if m.pooled.layered() {
		return m.layeredQuantile(decimal(q), true)
	}
	k, rank, _ := m.find(decimal(q))
	return m.order(k, rank).estimate()
}

// MedianBeside returns the interval that holds the median of the mixture and of
// further parts, whatever their values are: all of them below the median, or all
// above. It panics unless the further parts weigh less than the mixture does.
func (m *Mixture) MedianBeside(weight uint64) (lower, upper Number) {
	if weight >= m.whole {
		panic("sketch: weight out of range")
	}
	part := func(w uint64) *big.Rat { return big.NewRat(int64(w), int64(2*m.whole)) }
	return m.quantile(part(m.whole - weight)).Lower, m.quantile(part(m.whole + weight)).Upper
}

// quantile answers for a part of the whole, with even weights too.
func (m *Mixture) quantile(part *big.Rat) Estimate {
	if m.pooled.layered() {
		return m.layeredQuantile(part, false)
	}
	k, rank, tie := m.find(part)
	a := m.order(k, rank)
	if tie && k+1 < len(m.levels) {
		return a.mix(m.order(k+1, 0), 0.5)
	}
	return a.estimate()
}

func checkPart(part *big.Rat) {
	if part.Sign() < 0 || part.Cmp(big.NewRat(1, 1)) > 0 {
		panic("sketch: q out of range")
	}
}

// find returns the first level up to which values weigh a part of the whole, or
// more, the rank of that among all weights, and whether it is exactly that part.
func (m *Mixture) find(part *big.Rat) (k int, rank uint64, exactly bool) {
	checkPart(part)
	if m.levels == nil {
		m.lay()
	}
	rank = ceilOf(part, m.whole*m.unit)
	// Each part is rounded down by less than 1. So up to a level with rank or more
	// there is enough for certain, and with the slack less than rank there is not.
	slack := uint64(len(m.parts))
	first := sort.Search(len(m.levels), func(k int) bool { return m.levels[k].upTo+slack >= rank })
	last := sort.Search(len(m.levels), func(k int) bool { return m.levels[k].upTo >= rank })
	if first == last && m.levels[last].upTo > rank {
		return last, rank, false
	}
	k = first + sort.Search(last-first, func(k int) bool { return m.compare(first+k, part) >= 0 })
	return k, rank, m.compare(k, part) == 0
}

// order returns the value of a level at a rank among all weights.
func (m *Mixture) order(k int, rank uint64) order {
	l, head := &m.levels[k], &m.pooled.head
	side := positiveSide
	switch l.kind {
	case least:
		return exactly(head.min)
	case greatest:
		return exactly(head.max)
	case isZero:
		return exactly(Number{})
	case inNegative:
		side = negativeSide
	}
	below := uint64(0)
	if k > 0 {
		below = m.levels[k-1].upTo
	}
	weight := max(1, l.upTo-below)
	j := min(max(rank, below+1)-below, weight)
	weights := &m.bins[side]
	return head.inBin(bin{l.index, weight}, l.kind == inNegative, j, weights.at(l.index-1), weights.at(l.index+1))
}
