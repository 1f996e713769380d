package sketch

import (
	"math/big"
	"math/bits"
	"sort"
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

	pooled       *Accumulator
	equalWeights bool // all values have the same weight

	// The following fields are built on first use.
	binWeights [2]denseBins // for each sign, the total weight in each bin of pooled
	zeroWeight uint64       // the total weight of the zeros
	tmp        []bin        // scratch for the bin weights of one part
	levels     []level

	weighted *overlay // used instead of bins and levels if a part is layered
}

// NewMixture returns the mixture of parts. It keeps them, so they must not be modified. Each part
// needs at least one value, a positive weight, and at most the given precision. The weights must
// total at most 2^32. It panics for other weights, and if the precision is not between 5 and 8.
func NewMixture(precision int, parts []*Sketch, weights []uint64) *Mixture {
	m := &Mixture{parts: parts, weights: weights, pooled: NewAccumulator(precision), equalWeights: true}
	for i, p := range parts {
		m.pooled.Merge(p)
		m.totalWeight += weights[i]
		if p.Empty() || weights[i] == 0 || m.totalWeight > 1<<32 {
			panic("sketch: weight out of range")
		}
		m.equalWeights = m.equalWeights && sameQuotient(weights[i], p.Count(), weights[0], parts[0].Count())
	}
	m.pooled.fitToMaxBins()
	m.fixedPointUnit = 1 << 62 / m.totalWeight
	return m
}

// sameQuotient reports whether a/b = c/d.
func sameQuotient(a, b, c, d uint64) bool {
	h1, l1 := bits.Mul64(a, d)
	h2, l2 := bits.Mul64(c, b)
	return h1 == h2 && l1 == l2
}

// Pooled returns the unweighted merge of all parts. The result is read-only.
func (m *Mixture) Pooled() *Accumulator { return m.pooled }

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
		return m.pooled.Quantile(q)
	}
	return m.quantile(shortestDecimal(q))
}

// NearestRank returns the first sorted value at which the cumulative weight reaches the fraction q
// of the total. It never averages two values, and is otherwise like Quantile.
func (m *Mixture) NearestRank(q float64) Estimate {
	if m.equalWeights {
		return m.pooled.NearestRank(q)
	}
	if m.pooled.isLayered() {
		return m.layeredQuantile(shortestDecimal(q), true)
	}
	k, rank, _ := m.findLevel(shortestDecimal(q))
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
	if m.pooled.isLayered() {
		return m.layeredQuantile(part, false)
	}
	k, rank, tie := m.findLevel(part)
	a := m.orderStat(k, rank)
	if tie && k+1 < len(m.levels) {
		return a.interpolate(m.orderStat(k+1, 0), 0.5)
	}
	return a.estimate()
}

func checkFraction(part *big.Rat) {
	if part.Sign() < 0 || part.Cmp(big.NewRat(1, 1)) > 0 {
		panic("sketch: q out of range")
	}
}

// findLevel returns the first level at which the cumulative weight reaches the given fraction of
// the total. It also returns that fraction in fixed point, and whether the level reaches it
// exactly.
func (m *Mixture) findLevel(part *big.Rat) (k int, rank uint64, exactly bool) {
	checkFraction(part)
	if m.levels == nil {
		m.buildLevels()
	}
	rank = ceilOf(part, m.totalWeight*m.fixedPointUnit)
	// Each part's weight is rounded down by less than 1. So a level with upTo ≥ rank certainly
	// reaches the fraction, and one with upTo+slack < rank certainly does not.
	slack := uint64(len(m.parts))
	first := sort.Search(len(m.levels), func(k int) bool { return m.levels[k].upTo+slack >= rank })
	last := sort.Search(len(m.levels), func(k int) bool { return m.levels[k].upTo >= rank })
	if first == last && m.levels[last].upTo > rank {
		return last, rank, false
	}
	k = first + sort.Search(last-first, func(k int) bool { return m.compareLevel(first+k, part) >= 0 })
	return k, rank, m.compareLevel(k, part) == 0
}

// orderStat estimates the value in level k at the given fixed-point cumulative weight.
func (m *Mixture) orderStat(k int, rank uint64) orderStat {
	l, head := &m.levels[k], &m.pooled.meta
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
		below = m.levels[k-1].upTo
	}
	weight := max(1, l.upTo-below)
	j := min(max(rank, below+1)-below, weight)
	weights := &m.binWeights[side]
	return head.orderStatInBin(bin{l.index, weight}, l.kind == levelNegative, j, weights.at(l.index-1), weights.at(l.index+1))
}
