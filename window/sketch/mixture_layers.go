package sketch

import (
	"math/big"
	"sort"
)

// Layered sketches have no common bins in which to add weights. So the bounds of a weighted
// quantile are found by binary search among the bin ends of all sketches. A bin end is an upper
// bound if the bins entirely at or below it have enough weight to reach the quantile. It is a lower
// bound if the bins that begin below it do not have enough weight.

// layeredQuantile implements Mixture.quantile, or NearestRank if nearest is set, for a mixture that
// contains a layered sketch.
func (m *Mixture) layeredQuantile(fraction *big.Rat, nearest bool) Estimate {
	checkFraction(fraction)
	if m.weightedLayers == nil {
		m.weightedLayers = m.mergeWeighted().overlappingBins()
	}
	if fraction.IsInt() { // the fraction is 0 or 1: the minimum or the maximum
		o := m.unweightedMerge.overlappingBins()
		lower, upper := o.intervalAtRank(max(1, uint64(fraction.Sign())*o.metadata.count))
		return o.orderStatInInterval(lower, upper, &m.weightedLayers.model, float64(uint64(fraction.Sign())*m.weightedLayers.metadata.count)).estimate()
	}
	a, tie := m.layeredOrderStat(fraction, 0)
	if !tie || nearest {
		return a.estimate()
	}
	b, _ := m.layeredOrderStat(fraction, 1)
	b.value = max(a.value, b.value)
	return a.interpolate(b, 0.5)
}

// layeredOrderStat returns the first value at which the cumulative weight reaches the given
// fraction of the total. With minComparison = 1, the weight must exceed the fraction. tie is true
// if the weight equals the fraction somewhere, so that the two variants may differ.
func (m *Mixture) layeredOrderStat(fraction *big.Rat, minComparison int) (a orderStat, tie bool) {
	o, rank := m.unweightedMerge.overlappingBins(), ceilFractionOf(fraction, m.totalWeight*m.fixedPointUnit)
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
	return o.orderStatInInterval(o.lowerEnds[i-1], o.upperEnds[j].value, &m.weightedLayers.model, float64(rank)), tie
}

// compareWeight compares the weight of some values with a fraction of the total weight. count
// returns how many values of each input sketch are included, and rank is the fraction in fixed
// point. Exact arithmetic is used only if the rounded weights cannot decide.
func (m *Mixture) compareWeight(count func(*Sketch) uint64, fraction *big.Rat, rank uint64) int {
	var weight uint64
	for i, p := range m.sketches {
		weight += m.weightOf(i, count(p))
	}
	switch {
	case weight > rank:
		return 1
	case weight+uint64(len(m.sketches)) < rank:
		return -1
	}
	return m.compareWeightExactly(count, fraction)
}

// countValuesWhere sums the counts of the bins and explicit buckets for which satisfies returns
// true. It uses binary search, so satisfies must also be true for all lower bins of the same layer.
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
	for i, p := range m.sketches {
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
		p = p.Clone()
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
