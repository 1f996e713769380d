package explain

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

const maxConditions = 3

var (
	// maxExtended is the number of selectors of one length that get a further condition. The time of a
	// search grows in proportion to it.
	maxExtended = 256
	// minShare is the fraction of the change that a cause must account for. A lower one would name single
	// bursts, and a higher one would miss an incident on several unrelated nodes.
	minShare = 0.15
	// minScore is the evidence that a cause needs beyond the price of its conditions, in squared standard errors.
	minScore = 20.0
	// conditionFactor discounts the evidence for each condition, so that of two similar selectors the shorter wins.
	conditionFactor = 0.9
	minGroups       = 5
)

// condition requires a value in a column.
type condition struct {
	column int
	value  int32
}

// candidate is a selector with the evidence against its series.
type candidate struct {
	conditions []condition // ascending by column
	members    []*pair     // the series of all conditions but the last
	score      float64     // positive if it qualifies as a cause
	promise    float64     // the score without the tests of relevance

	byTraffic        bool
	direction, shift float64 // of the quantile, and of the level of the series
	isBusier         bool
}

func (c *candidate) selects(s *series) bool {
	return !slices.ContainsFunc(c.conditions, func(c condition) bool { return s.values[c.column] != c.value })
}

// search looks for the strongest cause among the labels that series have in one window.
type search struct {
	*table
	pairs           []*pair
	total           evidence
	direction, sign float64 // of the quantile: over time, and towards the searched window
	hasReplacements bool

	// These are the factors by which the variance of each effect exceeds its model.
	tailNoise, levelNoise, trafficNoise float64

	sums       []evidence // by value, for eachGroup
	candidates int
	narrowed   bool
}

func (t *table) newSearch(list []*series, r ramp, w int) *search {
	s := &search{table: t, direction: r.direction, sign: r.direction * float64(2*w-1)}
	var pairs []pair
	pairs, s.hasReplacements = compare(list, r, w, s.sign)
	for i := range pairs {
		s.pairs = append(s.pairs, &pairs[i])
		s.total.add(&pairs[i].evidence)
	}
	for _, c := range t.columns {
		s.sums = append(s.sums, make([]evidence, max(0, len(c.values)-len(s.sums)))...)
	}
	return s
}

// eachGroup divides series by their value in a column, and visits the evidence of each group.
func (s *search) eachGroup(members []*pair, column int, visit func(value int32, e *evidence)) {
	var values []int32
	for _, p := range members {
		value := p.values[column]
		if s.sums[value].series == 0 {
			values = append(values, value)
		}
		s.sums[value].add(&p.evidence)
	}
	for _, value := range values {
		visit(value, &s.sums[value])
		s.sums[value] = evidence{}
	}
}

// measureNoise estimates how far series move without an incident. Real series drift and have bursts, often
// all those of one node or label value together, so it takes the worst of all divisions.
func (s *search) measureNoise() {
	s.tailNoise, s.levelNoise, s.trafficNoise = 1, 1, 1
	for column := -1; column < len(s.columns); column++ {
		// Those that have moved against the quantile are no part of the incident, and stand for half of the noise.
		var tails, levels, compared float64
		var traffic []float64
		visit := func(_ int32, e *evidence) {
			tail, level := min(0, e.tail.z()), min(0, e.level.z())
			if tails, levels = tails+tail*tail, levels+level*level; e.tail.weight > 0 {
				compared++
			}
			if e.traffic.weight > 0.01 {
				traffic = append(traffic, e.traffic.mean(), e.traffic.weight)
			}
		}
		if column >= 0 {
			s.eachGroup(s.pairs, column, visit)
		} else {
			for _, p := range s.pairs {
				visit(0, &p.evidence)
			}
		}
		if compared >= float64(minGroups) {
			s.tailNoise, s.levelNoise = max(s.tailNoise, 2*tails/compared), max(s.levelNoise, 2*levels/compared)
		}
		if n := len(traffic) / 2; n >= minGroups {
			means, deviations := make([]float64, n), make([]float64, n)
			for i := range means {
				means[i] = traffic[2*i]
			}
			slices.Sort(means)
			for i := range deviations {
				d := traffic[2*i] - means[n/2]
				deviations[i] = d * d * traffic[2*i+1]
			}
			slices.Sort(deviations)
			s.trafficNoise = max(s.trafficNoise, deviations[n/2]/0.455)
		}
	}
}

// judgeWhole returns the verdict on a relevant change that has no cause.
func (s *search) judgeWhole() (window.Verdict, window.Doubt) {
	s.measureNoise()
	tail, level := s.total.tail.z(), s.total.level.z()
	switch {
	case max(tail/math.Sqrt(s.tailNoise), level/math.Sqrt(s.levelNoise)) >= minZ:
		return window.Everywhere, ""
	case max(tail, level) >= minZ:
		return window.Undecided, window.NoisySeries
	}
	return window.Undecided, window.FewValues
}

// run returns the strongest cause, or a candidate with the score 0. It adds one condition after another, but
// only to selectors within which some series could account for enough of the change.
func (s *search) run() (best candidate) {
	if s.tailNoise == 0 {
		s.measureNoise()
	}
	parents := []candidate{{members: s.pairs}}
	for range maxConditions {
		if len(parents) > maxExtended {
			slices.SortStableFunc(parents, func(a, b candidate) int { return cmp.Compare(b.promise, a.promise) })
			parents, s.narrowed = parents[:maxExtended], true
		}
		var children []candidate
		for _, parent := range parents {
			members, first := parent.members, 0
			if n := len(parent.conditions); n > 0 {
				last := parent.conditions[n-1]
				members = slices.DeleteFunc(slices.Clone(members), func(p *pair) bool { return p.values[last.column] != last.value })
				first = last.column + 1
			}
			for column := first; column < len(s.columns); column++ {
				s.eachGroup(members, column, func(value int32, e *evidence) {
					if s.candidates++; e.bound < minShare || e.series == len(members) {
						return
					}
					c := candidate{conditions: append(slices.Clip(parent.conditions), condition{column, value}), members: members}
					if s.assess(&c, e); c.score > best.score {
						best = c
					}
					children = append(children, c)
				})
			}
		}
		parents = children
	}
	return best
}

// assess scores a candidate by how far its series stand out from all others.
func (s *search) assess(c *candidate, e *evidence) {
	tail, level, traffic := max(0, e.tail.against(s.total.tail)), max(0, e.level.against(s.total.level)), e.traffic.against(s.total.traffic)
	slower, busier := tail*tail/s.tailNoise+level*level/s.levelNoise, traffic*traffic/s.trafficNoise
	c.promise = max(slower, busier)
	if e.slower < minShare {
		slower = 0
	}
	if e.busier < minShare {
		busier = 0
	}
	// The share decides between a label value that became busier and the other value that became quieter.
	c.byTraffic, c.score = busier > slower, max(slower, busier+min(busier, e.busier))
	price := minScore
	for i, condition := range c.conditions {
		if price += 2 * math.Log(float64(len(s.columns)*len(s.columns[condition.column].values))); i > 0 {
			c.score *= conditionFactor
		}
	}
	// sign times direction is 1 for the current window, and -1 for the base.
	c.score, c.direction, c.shift, c.isBusier = c.score-price, s.direction, e.level.mean()*s.direction, traffic*s.sign*s.direction > 0
}
