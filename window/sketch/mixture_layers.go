package sketch

import (
	"math/big"
	"sort"
)

// A mixture of layered parts has no common bins to add weights in. Its bounds are searched
// among the ends of the pooled overlay instead. A quantile is at most x if the values that
// are certainly at or below x weigh enough, and at least x if those that may be below x do
// not.

// layeredQuantile is Mixture.quantile, or NearestRank if nearest is set.
func (m *Mixture) layeredQuantile(part *big.Rat, nearest bool) Estimate {
	checkPart(part)
	if part.IsInt() {
		return m.pooled.Quantile(float64(part.Sign()))
	}
	a, tie := m.layeredOrder(part, 0)
	if !tie || nearest {
		return a.estimate()
	}
	b, _ := m.layeredOrder(part, 1)
	b.value = max(a.value, b.value)
	return a.mix(b, 0.5)
}

// layeredOrder returns the first value up to which all weigh at least a part of the whole,
// for least = 0, or more than that, for least = 1. The two are the same unless tie is set.
func (m *Mixture) layeredOrder(part *big.Rat, least int) (a order, tie bool) {
	o, rank := m.pooled.overlay(), ceilOf(part, m.whole*m.unit)
	reaches := func(count func(*Sketch) uint64) bool {
		c := m.compareWeight(count, part, rank)
		tie = tie || c == 0
		return c >= least
	}
	i := sort.Search(len(o.lowers), func(k int) bool {
		return reaches(func(p *Sketch) uint64 {
			return p.countBins(func(lower, _ Number) bool { return lower.less(o.lowers[k].value) })
		})
	})
	j := sort.Search(len(o.uppers), func(k int) bool {
		return reaches(func(p *Sketch) uint64 {
			return p.countBins(func(_, upper Number) bool { return !o.uppers[k].value.less(upper) })
		})
	})
	lower, upper := o.lowers[i-1].value, o.uppers[j].value
	if m.weighted == nil {
		m.weighted = m.weighParts().overlay()
	}
	return o.orderWithin(lower, upper, m.weighted.spreads.invert(float64(rank), lower.Float64(), upper.Float64())), tie
}

// compareWeight compares the weight of some values of each part with a part of the whole,
// which is rank units when rounded up. Fractions decide only where rounded weights cannot.
func (m *Mixture) compareWeight(count func(*Sketch) uint64, part *big.Rat, rank uint64) int {
	var weight uint64
	for i, p := range m.parts {
		weight += m.weightOf(i, count(p))
	}
	switch {
	case weight > rank:
		return 1
	case weight+uint64(len(m.parts)) < rank:
		return -1
	}
	return m.compareExactly(count, part)
}

// countBins returns the number of values in the bins and ranges that satisfy a condition.
// If a bin satisfies it, all lower bins of the same layer must.
func (s *Sketch) countBins(satisfies func(lower, upper Number) bool) (n uint64) {
	for part := range s.parts() {
		negative, positive := part.negative, part.positive
		n += total(negative[sort.Search(len(negative), func(k int) bool { return satisfies(part.span(negative[k].index, true)) }):])
		if satisfies(Number{}, Number{}) {
			n += part.zeros
		}
		n += total(positive[:sort.Search(len(positive), func(k int) bool { return !satisfies(part.span(positive[k].index, false)) })])
	}
	if s.extra != nil {
		for _, x := range s.extra.ranges.list {
			if low, high, _ := s.extra.ranges.clip(x); satisfies(edgeNumber(low), edgeNumber(high)) {
				n += x.count
			}
		}
	}
	return n
}

// weighParts returns the merge of all parts with weights in place of counts. It is only
// good for estimates.
func (m *Mixture) weighParts() *Accumulator {
	all := NewAccumulator(m.pooled.head.Precision())
	for i, p := range m.parts {
		weigh := func(count, total *uint64) {
			if *count > 0 {
				*count = max(1, m.weightOf(i, *count))
				*total += *count
			}
		}
		weighBins := func(s *Sketch) {
			s.count = 0
			weigh(&s.zeros, &s.count)
			for _, bins := range s.sides() {
				for k := range bins {
					weigh(&bins[k].count, &s.count)
				}
			}
		}
		p = p.Clone()
		weighBins(p)
		if e := p.extra; e != nil {
			for k := range e.layers {
				weighBins(&e.layers[k])
			}
			e.ranges.count = 0
			for k := range e.ranges.list {
				weigh(&e.ranges.list[k].count, &e.ranges.count)
			}
		}
		all.Merge(p)
	}
	return all
}
