package sketch

import (
	"math/big"
	"sort"
)

// The bins of layered sketches overlap, so their weights cannot be added bin by bin. Instead, a
// binary search over all bin ends finds each bound of a weighted quantile. For the upper bound, it
// assumes that every value lies at the upper end of its bin. For the lower bound, it assumes the
// lower end.

// layeredQuantile returns a weighted quantile of a mixture that contains a layered sketch. If
// nearest is set, it never averages two values, as in NearestRank.
func (m *Mixture) layeredQuantile(fraction *big.Rat, nearest bool) Estimate {
	checkQuantileRange(fraction)
	if m.weightedLayeredBins == nil {
		m.weightedLayeredBins = m.mergeWeighted().overlappingBins()
	}
	if fraction.IsInt() { // the fraction is 0 or 1: the minimum or the maximum
		o := m.unweightedMerge.overlappingBins()
		lower, upper := o.intervalAtRank(max(1, uint64(fraction.Sign())*o.metadata.count))
		return o.orderStatInInterval(lower, upper, &m.weightedLayeredBins.model, float64(uint64(fraction.Sign())*m.weightedLayeredBins.metadata.count)).estimate()
	}
	a, tie := m.layeredOrderStat(fraction, 0)
	if !tie || nearest {
		return a.estimate()
	}
	b, _ := m.layeredOrderStat(fraction, 1)
	b.value = max(a.value, b.value)
	return a.interpolate(b, 0.5)
}

// layeredOrderStat returns the smallest value whose cumulative weight reaches the given fraction of
// the total. minComparison is 0 if equality suffices, and 1 if the weight must be greater. tie
// reports whether the search met a weight exactly equal to the fraction.
func (m *Mixture) layeredOrderStat(fraction *big.Rat, minComparison int) (a orderStat, tie bool) {
	o, rank := m.unweightedMerge.overlappingBins(), ceilFractionOf(fraction, m.totalWeight*m.fixedPointFactor)
	reaches := func(count func(*Sketch) uint64) bool {
		c := m.compareWeight(count, fraction, rank)
		tie = tie || c == 0
		return c >= minComparison
	}
	i := sort.Search(len(o.lowerEnds), func(k int) bool {
		return reaches(func(p *Sketch) uint64 {
			return p.countValuesWhere(func(lower binEnd, _ Number) bool { return compareBinEnds(lower, o.lowerEnds[k]) < 0 })
		})
	})
	j := sort.Search(len(o.upperEnds), func(k int) bool {
		return reaches(func(p *Sketch) uint64 {
			return p.countValuesWhere(func(_ binEnd, upper Number) bool { return !o.upperEnds[k].value.less(upper) })
		})
	})
	return o.orderStatInInterval(o.lowerEnds[i-1], o.upperEnds[j].value, &m.weightedLayeredBins.model, float64(rank)), tie
}

// compareWeight is a faster compareWeightExactly: it tries rounded weights first. rank must be the
// given fraction of the total weight, in fixed point.
func (m *Mixture) compareWeight(count func(*Sketch) uint64, fraction *big.Rat, rank uint64) int {
	var weight uint64
	for i := range m.weights {
		weight += m.weightOf(i, count(m.sketchAt(i)))
	}
	switch {
	case weight > rank:
		return 1
	case weight+uint64(len(m.weights)) < rank:
		return -1
	}
	return m.compareWeightExactly(count, fraction)
}

// countValuesWhere counts the values in the bins and explicit buckets that satisfy a predicate. It
// uses binary search: a predicate that holds for a bin must hold for all lower bins of the same
// layer.
func (s *Sketch) countValuesWhere(satisfies func(lower binEnd, upper Number) bool) (n uint64) {
	for part := range s.baseAndLayers() {
		holds := func(b bin, negative bool) bool {
			lower, upper := part.binBounds(b.index, negative)
			return satisfies(binEnd{value: lower}, upper)
		}
		negative, positive := part.negative, part.positive
		n += totalCount(negative[sort.Search(len(negative), func(k int) bool { return holds(negative[k], true) }):])
		if satisfies(binEnd{}, Number{}) {
			n += part.zeroCount
		}
		n += totalCount(positive[:sort.Search(len(positive), func(k int) bool { return !holds(positive[k], false) })])
	}
	if s.layerSet != nil {
		for _, x := range s.layerSet.ranges.ranges {
			if satisfies(s.layerSet.ranges.clippedEnds(x)) {
				n += x.count
			}
		}
	}
	return n
}

// mergeWeighted returns the merge of all input sketches, with weights in place of counts. The
// weights are rounded, so the result serves only for estimates, not for bounds.
func (m *Mixture) mergeWeighted() *Accumulator {
	all := NewAccumulator(m.unweightedMerge.metadata.Precision())
	for i := range m.weights {
		weigh := func(count, total *uint64) {
			if *count > 0 {
				*count = max(1, m.weightOf(i, *count))
				*total += *count
			}
		}
		weighBins := func(s *Sketch) {
			s.count = 0
			weigh(&s.zeroCount, &s.count)
			for _, bins := range s.binsBySign() {
				for k := range bins {
					weigh(&bins[k].count, &s.count)
				}
			}
		}
		p := m.sketchAt(i).Clone()
		weighBins(p)
		if e := p.layerSet; e != nil {
			for k := range e.layers {
				weighBins(&e.layers[k])
			}
			e.ranges.count = 0
			for k := range e.ranges.ranges {
				weigh(&e.ranges.ranges[k].count, &e.ranges.count)
			}
		}
		all.Merge(p)
	}
	return all
}
