package explain

import (
	"cmp"
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// minFactor is the factor by which the values of a mover must have risen beyond chance, both on their own and
	// relative to the other series. A lower one would list the drift of real latencies, and a higher one would miss
	// a doubling of a few hundred values.
	minFactor = 1.5

	// fallWeight scales the shift of values that fell. Every burst ends with a fall, so at 1 a quiet system would have
	// twice as many movers, and they would rank above a new incident. At 0 no recovery would be listed.
	fallWeight = 0.5

	// maxMovers is the length of the list. Later entries are mostly the callers of earlier ones.
	maxMovers = 5
)

// shift is a weighted mean of the changes of the levels of some series. It adds up over series.
type shift struct {
	weight   float64
	sum      float64 // of the changes, each times its weight
	blur     float64 // the same for the parts of the changes that wide bins could feign
	variance float64 // of sum
}

// add adds the series of o. With the sign -1, it removes them.
func (s *shift) add(o shift, sign float64) {
	s.weight += sign * o.weight
	s.sum += sign * o.sum
	s.blur += sign * o.blur
	s.variance += sign * o.variance
}

func (s shift) mean() float64 {
	return s.sum / s.weight
}

func (s shift) standardError() float64 {
	return math.Sqrt(max(0, s.variance)) / s.weight
}

// leastSize returns a lower confidence bound on how far the series have moved, both on their own and beyond the other
// series of a whole. It is 0 if there is nothing to compare.
func (s shift) leastSize(whole shift) float64 {
	others := whole
	others.add(s, -1)
	if s.weight == 0 || others.weight <= 1e-9*whole.weight {
		return 0
	}

	direction := math.Copysign(1, s.sum)
	size := math.Abs(s.mean()) - s.blur/s.weight
	own := size - minZ*s.standardError()

	lead := size - direction*others.mean()
	relative := lead - minZ*math.Hypot(s.standardError(), others.standardError())
	return min(own, relative)
}

// findMovers returns the strongest conditions that also stand out without the series of the earlier ones. That leaves
// out an alias, the nodes of a slow zone, and the zone of a slow node.
func (t *table) findMovers() (movers []candidate) {
	shifts := t.measureShifts()
	ranked := t.rankConditions(shifts)

	for len(ranked) > 0 && len(movers) < maxMovers {
		mover := ranked[0]
		movers = append(movers, mover)
		for i, s := range t.series {
			if mover.selects(s) {
				shifts[i] = shift{}
			}
		}

		remaining := make(map[condition]window.Change)
		for _, c := range t.rankConditions(shifts) {
			remaining[c.conditions[0]] = c.change
		}
		ranked = slices.DeleteFunc(ranked, func(c candidate) bool {
			return remaining[c.conditions[0]] != c.change
		})
	}
	return movers
}

// rankConditions returns the single conditions that stand out, the strongest first. shifts has an element for each series.
func (t *table) rankConditions(shifts []shift) (ranked []candidate) {
	var whole shift
	for _, s := range shifts {
		whole.add(s, 1)
	}

	for column := range t.columns {
		byValue := make([]shift, len(t.columns[column].values))
		for i, s := range t.series {
			byValue[s.values[column]].add(shifts[i], 1)
		}

		for value, s := range byValue {
			c := candidate{score: s.leastSize(whole), change: window.Slower}
			if s.sum < 0 {
				c.score *= fallWeight
				c.change = window.Faster
			}

			if c.score > math.Log(minFactor) {
				c.conditions = []condition{{column, int32(value)}}
				c.shift = s.mean()
				ranked = append(ranked, c)
			}
		}
	}

	slices.SortFunc(ranked, t.compareMovers)
	return ranked
}

// compareMovers orders by descending score, and then independently of the order of the series.
func (t *table) compareMovers(a, b candidate) int {
	x, y := a.conditions[0], b.conditions[0]
	return cmp.Or(
		cmp.Compare(float32(b.score), float32(a.score)), // without the rounding errors of sums
		cmp.Compare(x.column, y.column),
		cmp.Compare(t.labelOf(x).Value, t.labelOf(y).Value),
	)
}

// measureShifts compares each series with its past, or else with its predecessors. A series that has neither, or that
// has ended, gets no weight.
func (t *table) measureShifts() []shift {
	t.assignStrata(t.namesInstances)
	pairs, _ := t.pairSeries(current, func(s *summary) profile {
		return profile{
			count:    s.count,
			weight:   s.weight,
			level:    s.geometric.level,
			variance: s.geometric.variance,
			blur:     s.geometric.blur,
		}
	})
	spreads := t.measureSpreads()
	replacements := t.findReplacements()

	shifts := make([]shift, len(pairs))
	for i, p := range pairs {
		got, want := p.got, p.want
		if got.count == 0 || want.count == 0 {
			continue
		}

		// A few values may happen to be alike, so they count with a variance of 1.
		ofValues := (got.count*got.variance + want.count*want.variance + 2) / (got.count + want.count)
		variance := ofValues * (1/got.count + 1/want.count)

		baseWeight := p.in[base].weight
		if p.inherited > 0 {
			if p.in[base].count == 0 && !p.meetsAny(replacements) && !p.meetsAny(t.successors[current]) {
				continue
			}
			variance += p.inherited * p.inherited * spreads[p.stratum] // its predecessor could be any series of the stratum
			baseWeight = want.weight * t.counts[base] / t.counts[current]
		}

		// The window with fewer values limits the weight.
		weight := 1 / (1/got.weight + 1/baseWeight)
		shifts[i] = shift{
			weight:   weight,
			sum:      weight * (got.level - want.level),
			blur:     weight * (got.blur + want.blur),
			variance: weight * weight * variance,
		}
	}
	return shifts
}

// describeMovers adds the figures of each mover. The metrics are the selectors of the query.
func (t *table) describeMovers(found []candidate, baseMetric, metric window.Metric) (movers []window.Mover, _ error) {
	if len(found) == 0 {
		return nil, nil
	}
	p, err := t.mergeByCauses(found)
	if err != nil {
		return nil, err
	}

	for i, c := range found {
		m := window.Mover{Change: c.change, Aliases: t.aliasesOf(c)}
		m.Labels, m.Node = t.conditionsOf(c)
		m.BaseMetric = narrow(baseMetric, m.Labels)
		m.Metric = narrow(metric, m.Labels)
		m.Selected, _ = p.describe(func(causes uint) bool { return causes&(1<<i) != 0 })

		// A zone that takes over traffic has not moved. But a few seconds of a new version are no past to compare with.
		if t.isTakeover(&c, current) {
			if m.Selected.Base.Share > remnantShare*m.Selected.Current.Share {
				continue
			}
			m.IsNew = true
		}
		m.IsNew = m.IsNew || m.Selected.Base.Count == 0

		if !t.hasNegatives {
			m.Factor = roundFactor(math.Exp(c.shift))
		}
		movers = append(movers, m)
	}
	return movers, nil
}

// roundFactor keeps three digits. It returns 0 for a factor beyond the range of a float64.
func roundFactor(factor float64) float64 {
	rounded, err := strconv.ParseFloat(strconv.FormatFloat(factor, 'g', 3, 64), 64)
	if err != nil || math.IsInf(rounded, 0) {
		return 0
	}
	return rounded
}
