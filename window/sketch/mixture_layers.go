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
	if m.weighted == nil {
		m.weighted = m.weighParts().overlay()
	}
	if part.IsInt() { // an extreme
		o := m.pooled.overlay()
		lower, upper := o.bounds(max(1, uint64(part.Sign())*o.head.count))
		return o.orderWithin(lower, upper, &m.weighted.spreads, float64(uint64(part.Sign())*m.weighted.head.count)).estimate()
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
			return p.countBins(func(lower end, _ Number) bool { return compareEnds(lower, o.lowers[k]) < 0 })
		})
	})
	j := sort.Search(len(o.uppers), func(k int) bool {
		return reaches(func(p *Sketch) uint64 {
			return p.countBins(func(_ end, upper Number) bool { return !o.uppers[k].value.less(upper) })
		})
	})
	return o.orderWithin(o.lowers[i-1], o.uppers[j].value, &m.weighted.spreads, float64(rank)), tie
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
func (s *Sketch) countBins(satisfies func(lower end, upper Number) bool) (n uint64) {
	for part := range s.parts() {
		holds := func(b bin, negative bool) bool {
			lower, upper := part.span(b.index, negative)
			return satisfies(end{value: lower}, upper)
		}
		negative, positive := part.negative, part.positive
		n += total(negative[sort.Search(len(negative), func(k int) bool { return holds(negative[k], true) }):])
		if satisfies(end{}, Number{}) {
			n += part.zeros
		}
		n += total(positive[:sort.Search(len(positive), func(k int) bool { return !holds(positive[k], false) })])
	}
	if s.extra != nil {
		for _, x := range s.extra.ranges.list {
			if satisfies(s.extra.ranges.ends(x)) {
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
