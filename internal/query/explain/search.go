package explain

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	maxConditions = 3

	// maxExtensions, divided by the number of columns, is the number of selectors of one length that get a further
	// condition. The time of a search grows in proportion to it.
	maxExtensions = 3000

	// minShare is the fraction of the change that a cause must account for. A lower one would prune less of
	// the search, and a higher one would miss an incident on a dozen unrelated nodes.
	minShare = 0.06

	// minTrafficShare replaces it for a change of traffic, whose evidence does not show that it matters.
	minTrafficShare = 0.3

	// minScore is the evidence that a cause needs beyond the price of its conditions, in squared standard errors.
	minScore = 25

	// conditionFactor discounts the evidence for each further condition, so that of two similar selectors the
	// shorter wins.
	conditionFactor = 0.9

	// minGroups is the number of values that a label needs to show how noisy it is.
	minGroups = 5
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
	score      float64     // the evidence less the price of the conditions
	share      float64     // of the change

	change window.Change
	shift  float64 // the change of the level of its series
}

func (c *candidate) isShift() bool {
	return c.change == window.Slower || c.change == window.Faster
}

func (c *candidate) selects(s *series) bool {
	for _, condition := range c.conditions {
		if s.values[condition.column] != condition.value {
			return false
		}
	}
	return true
}

// refines reports whether c has the conditions of another candidate, and more.
func (c *candidate) refines(o *candidate) bool {
	if len(c.conditions) <= len(o.conditions) {
		return false
	}
	for _, condition := range o.conditions {
		if !slices.Contains(c.conditions, condition) {
			return false
		}
	}
	return true
}

func (c *candidate) selected() (members []*pair) {
	if len(c.conditions) == 0 {
		return c.members
	}

	last := c.conditions[len(c.conditions)-1]
	for _, p := range c.members {
		if p.values[last.column] == last.value {
			members = append(members, p)
		}
	}
	return members
}

// search looks for the strongest cause among the labels that series have in one window.
type search struct {
	*table
	window          int
	pairs           []*pair
	total           evidence
	direction       float64 // of the quantile over time
	sign            float64 // of the quantile towards the searched window
	hasReplacements bool
	chance          float64 // see ramp.chance

	// These are the factors by which the variance of each effect exceeds its model.
	tailNoise    float64
	levelNoise   float64
	trafficNoise float64

	sums []evidence // by value, for eachGroup
}

func (t *table) newSearch(r ramp, w int) *search {
	s := &search{
		table:     t,
		window:    w,
		direction: r.direction,
		sign:      r.direction,
		chance:    r.chance(),
	}
	if w == base {
		s.sign = -r.direction
	}

	s.pairs, s.hasReplacements = t.compare(r, w, s.sign)
	for _, p := range s.pairs {
		s.total.add(&p.evidence)
	}

	mostValues := 0
	for _, c := range t.columns {
		mostValues = max(mostValues, len(c.values))
	}
	s.sums = make([]evidence, mostValues)

	s.measureNoise()
	return s
}

// eachGroup divides series by their value in a column, and visits the evidence of each group.
func (s *search) eachGroup(members []*pair, column int, visit func(value int32, e *evidence)) {
	var values []int32
	for _, p := range members {
		value := p.values[column]
		sum := &s.sums[value]
		if sum.series == 0 {
			values = append(values, value)
		}
		sum.add(&p.evidence)
	}

	for _, value := range values {
		visit(value, &s.sums[value])
		s.sums[value] = evidence{}
	}
}

// measureNoise estimates how far series move without an incident. Real series drift and have bursts, often
// all those of one node or label value together, so it takes the worst of all ways to group them.
func (s *search) measureNoise() {
	s.tailNoise = 1
	s.levelNoise = 1
	s.trafficNoise = 1

	groups := lists.Map(s.pairs, func(p *pair) evidence { return p.evidence })
	s.addNoiseOf(groups)

	for column := range s.columns {
		groups = groups[:0]
		s.eachGroup(s.pairs, column, func(_ int32, e *evidence) {
			groups = append(groups, *e)
		})
		s.addNoiseOf(groups)
	}
}

func (s *search) addNoiseOf(groups []evidence) {
	var tailSquares, levelSquares, compared float64
	var traffic []effect
	for i := range groups {
		e := &groups[i]

		// The groups that have moved against the quantile are no part of the incident. They have half of the noise.
		tail := min(0, e.tail.z())
		level := min(0, e.level.z())
		tailSquares += tail * tail
		levelSquares += level * level

		if e.tail.weight > 0 {
			compared++
		}
		if e.traffic.weight > 0.01 { // a series whose traffic has passed to successors has next to none
			traffic = append(traffic, e.traffic)
		}
	}

	if compared >= minGroups {
		s.tailNoise = max(s.tailNoise, 2*tailSquares/compared)
		s.levelNoise = max(s.levelNoise, 2*levelSquares/compared)
	}
	if len(traffic) >= minGroups {
		s.trafficNoise = max(s.trafficNoise, noiseOf(traffic))
	}
}

// noiseOf estimates the factor by which effects vary more than their weights predict. Traffic can move the quantile by
// rising or by falling, and an incident may have half of the series. So it uses only the densest quarter of the
// effects.
func noiseOf(effects []effect) float64 {
	means := lists.Map(effects, effect.mean)
	slices.Sort(means)

	n := len(effects)
	k := max(n/4, min(n/2, 3)) // a quarter, or more of only a few effects
	quartiles := []float64{means[n/4], means[n/2], means[3*n/4]}

	least := math.Inf(1)
	for _, usual := range quartiles {
		squares := lists.Map(effects, func(e effect) float64 {
			deviation := e.mean() - usual
			return deviation * deviation * e.weight
		})
		slices.Sort(squares)
		least = min(least, squares[k])
	}

	// Compare it with the same quantile of a squared normal variable.
	level := float64(k) / float64(n)
	expected := 2 * math.Pow(math.Erfinv(level), 2)
	return least / expected
}

// judgeWhole returns the verdict on a relevant change that has no cause.
func (s *search) judgeWhole() (window.Verdict, window.Doubt) {
	tail := s.total.tail.z()
	level := s.total.level.z()
	beyondNoise := max(tail/math.Sqrt(s.tailNoise), level/math.Sqrt(s.levelNoise))
	isDueToTraffic := s.total.busier >= max(0.5, minZ*s.chance)

	switch {
	case beyondNoise >= minZ || isDueToTraffic:
		return window.Everywhere, ""
	case max(tail, level) >= minZ:
		return window.Undecided, window.NoisySeries
	default:
		return window.Undecided, window.FewValues
	}
}

// run returns the strongest cause or nil, and adds its work to result. It adds one condition after another, but
// only to selectors within which some series could account for enough of the change.
func (s *search) run(result *window.Explanation) *candidate {
	var byShift, byTraffic []candidate
	most := maxExtensions / len(s.columns)
	parents := []candidate{{members: s.pairs}}

	for range maxConditions {
		if len(parents) > most {
			slices.SortStableFunc(parents, byDescendingScore)
			parents = parents[:most]
			result.Narrowed = true
		}

		var children []candidate
		for _, parent := range parents {
			members := parent.selected()

			// Conditions ascend by column, so that each selector is visited once.
			first := 0
			if n := len(parent.conditions); n > 0 {
				first = parent.conditions[n-1].column + 1
			}

			for column := first; column < len(s.columns); column++ {
				s.eachGroup(members, column, func(value int32, e *evidence) {
					result.Candidates++
					if e.bound < minShare || e.series == len(members) {
						return
					}

					c := candidate{
						conditions: append(slices.Clip(parent.conditions), condition{column, value}),
						members:    members,
					}
					shift, traffic := s.assess(c, e)
					if shift.score > 0 && shift.share >= minShare {
						byShift = append(byShift, shift)
					}
					if traffic.score > 0 && traffic.share >= minTrafficShare {
						byTraffic = append(byTraffic, traffic)
					}

					c.score = max(shift.score, traffic.score)
					children = append(children, c)
				})
			}
		}
		parents = children
	}

	// Counts are far more precise than values, so the scores of the two kinds cannot be compared.
	shift := s.strongest(byShift, most)
	if shift != nil && s.isTakeover(shift, s.window) {
		shift = s.resolveTakeover(shift, byShift, most)
	}
	traffic := s.strongest(byTraffic, most)
	if shift == nil {
		return traffic
	}
	if traffic != nil && traffic.share > 1.5*shift.share {
		return traffic
	}
	return shift
}

// resolveTakeover replaces a shift that the selector's own quantiles would not show. The slow route of a new version
// becomes the route, which includes the predecessors. Without such a wider selector, only the traffic has changed.
func (s *search) resolveTakeover(c *candidate, shifts []candidate, limit int) *candidate {
	wider := slices.DeleteFunc(slices.Clone(shifts), func(o candidate) bool {
		return !c.refines(&o) || s.isTakeover(&o, s.window)
	})
	if found := s.strongest(wider, limit); found != nil {
		return found
	}

	c.change = window.Busier
	if s.window == base {
		c.change = window.Quieter
	}
	return c
}

// strongest returns the candidate with the highest score that passes the tests, or nil. It tries at most limit.
func (s *search) strongest(list []candidate, limit int) *candidate {
	slices.SortStableFunc(list, byDescendingScore)
	if len(list) > limit {
		list = list[:limit]
	}

	for _, c := range list {
		if !s.holdsAcrossNodes(&c) {
			continue
		}
		if c.isShift() || s.needsEachCondition(&c) {
			return &c
		}
	}
	return nil
}

func byDescendingScore(a, b candidate) int {
	return cmp.Compare(b.score, a.score)
}

// holdsAcrossNodes reports whether an effect of the candidate is significant if each of its nodes counts as one
// observation. A zone that happens to have a few slow nodes fails this test.
func (s *search) holdsAcrossNodes(c *candidate) bool {
	var nodes []evidence
	var all evidence
	s.eachGroup(c.selected(), nodeColumn, func(_ int32, e *evidence) {
		nodes = append(nodes, *e)
		all.add(e)
	})

	holds := func(effectOf func(*evidence) effect) bool {
		own := effectOf(&all)
		whole := effectOf(&s.total)
		isSignificant := math.Abs(own.against(whole)) >= minZ

		squares := 0.0
		for i := range nodes {
			node := effectOf(&nodes[i])
			deviation := node.sum - own.mean()*node.weight
			squares += deviation * deviation
		}
		contrast := math.Abs(own.mean() - whole.without(own).mean())
		return isSignificant && contrast*own.weight >= minZ*math.Sqrt(squares)
	}

	if !c.isShift() {
		return holds(func(e *evidence) effect { return e.traffic })
	}
	return holds(func(e *evidence) effect { return e.tail }) ||
		holds(func(e *evidence) effect { return e.level })
}

// needsEachCondition reports whether the traffic of a candidate stands out within each wider selector. The slow route
// of a spreading version fails this test: it has gained values, but so have the version's other routes.
func (s *search) needsEachCondition(c *candidate) bool {
	trafficOf := func(c candidate) (sum effect) {
		for _, p := range s.pairs {
			if c.selects(p.series) {
				sum.add(p.traffic)
			}
		}
		return sum
	}

	own := trafficOf(*c)
	againstAll := own.mean() - s.total.traffic.without(own).mean()
	for i := range c.conditions {
		others := slices.Delete(slices.Clone(c.conditions), i, i+1)
		wider := trafficOf(candidate{conditions: others})
		againstWider := own.mean() - wider.without(own).mean()
		if againstWider/againstAll < 0.5 {
			return false
		}
	}
	return true
}

// assess scores a selector by how far its series stand out from all others: in their values, and in their traffic.
func (s *search) assess(c candidate, e *evidence) (shift, traffic candidate) {
	factor := math.Pow(conditionFactor, float64(len(c.conditions)-1))

	// The more alternatives a condition has, the likelier one of them stands out by chance.
	price := float64(minScore)
	for _, condition := range c.conditions {
		alternatives := len(s.columns) * len(s.columns[condition.column].values)
		price += 2 * math.Log(float64(alternatives))
	}

	tail := max(0, e.tail.against(s.total.tail))
	level := max(0, e.level.against(s.total.level))
	squares := tail*tail/s.tailNoise + level*level/s.levelNoise

	shift = c
	shift.score = factor*squares - price
	shift.share = e.slower
	shift.shift = e.level.mean() * s.direction
	if s.direction < 0 {
		shift.change = window.Faster
	} else {
		shift.change = window.Slower
	}

	// busier breaks the tie between one value of a label that gained traffic, and the other that lost it.
	gain := e.traffic.against(s.total.traffic)
	tieBreaker := min(e.busier, 1)

	traffic = c
	traffic.score = factor*gain*gain/s.trafficNoise - price + tieBreaker
	traffic.share = e.shareOfTraffic(&s.total)
	if gain*s.sign*s.direction < 0 {
		traffic.change = window.Quieter
	} else {
		traffic.change = window.Busier
	}
	return shift, traffic
}
