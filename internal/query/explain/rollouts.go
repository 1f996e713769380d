package explain

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// This file recognises a roll-out wherever it lies in the two windows. The new version may have values in the base, and
// the old one in the current window.

const (
	// minGrowth is the factor by which the share of a label value must grow to make it a successor, if none of its series
	// is new. A lower one is reached by uneven traffic, and a higher one would miss a roll-out early in the base.
	minGrowth = 1.5

	// remnantShare is the fraction below which traffic counts as a remnant of other traffic. With a lower one, a pod that
	// restarts would hide a roll-out. With a higher one, a new mix of routes on new pods would look like one.
	remnantShare = 0.1
)

// valueTraffic describes the traffic of one value of a column, as fractions of each window.
type valueTraffic struct {
	all   [2]float64
	alone [2]float64 // of the series that the other window lacks
}

// gain returns by how much the share in the window w exceeds that in the other.
func (v valueTraffic) gain(w int) float64 {
	return v.all[w] - v.all[1-w]
}

// turnover returns the traffic of the series that only the window w has. It is 0 if the value also has series that only
// the other window has, as a route does when its pods are replaced.
func (v valueTraffic) turnover(w int) float64 {
	if v.alone[1-w] > remnantShare*v.alone[w] {
		return 0
	}
	return v.alone[w]
}

// belongsTo reports whether the value has taken over traffic in the window w.
func (v valueTraffic) belongsTo(w int) bool {
	return v.all[w] > minGrowth*v.all[1-w] || v.gain(w) > 0 && v.turnover(w) > v.gain(w)/4
}

func (t *table) trafficByValue(column int) []valueTraffic {
	values := make([]valueTraffic, len(t.columns[column].values))
	for _, s := range t.series {
		v := &values[s.values[column]]
		for w := range s.in {
			share := s.in[w].count / t.counts[w]
			v.all[w] += share
			if s.in[1-w].count == 0 {
				v.alone[w] += share
			}
		}
	}
	return values
}

// findRollOuts marks the columns in which a roll-out has replaced values, and sets the successors.
func (t *table) findRollOuts() {
	t.successors = [2]map[condition]bool{{}, {}}
	for column := range t.columns {
		values := t.trafficByValue(column)
		if !t.showsRollOut(column, values) {
			continue
		}

		t.columns[column].isRolledOut = true
		for value, v := range values {
			for w := range t.successors {
				if v.belongsTo(w) {
					t.successors[w][condition{column, int32(value)}] = true
				}
			}
		}
	}
}

// successorsHavePast reports whether a series that has taken over traffic also has values in the base.
func (t *table) successorsHavePast() bool {
	return slices.ContainsFunc(t.series, func(s *series) bool {
		return s.in[base].count > 0 && s.in[current].count > 0 && s.meetsAny(t.successors[current])
	})
}

// forgetRollOuts prepares a new search for causes, in which a series with a past is compared only with that.
func (t *table) forgetRollOuts() {
	t.successors = [2]map[condition]bool{}
	for i := range t.columns {
		t.columns[i].isRolledOut = false
	}
	for _, s := range t.series {
		s.isExplained = false
	}
}

// showsRollOut reports whether traffic has passed between the values of a column because series started and ended.
func (t *table) showsRollOut(column int, values []valueTraffic) bool {
	var moved, started, ended float64
	for _, v := range values {
		if v.belongsTo(current) {
			moved += v.gain(current)
		}
		started += v.turnover(current)
		ended += v.turnover(base)
	}

	// In a failover or a new mix of routes, the same series continue with other amounts of traffic.
	if moved < minSwapShare || started+ended < moved/2 {
		return false
	}
	if moved > 0.5 {
		return true
	}

	// A smaller move could also be a new route, or nodes that were added to a zone.
	return t.describesNodes(column) && (ended > 0 || t.startsOnKnownNodes(column, values))
}

// startsOnKnownNodes reports whether a node of the base has begun to use a successor among the values of a column.
func (t *table) startsOnKnownNodes(column int, values []valueTraffic) bool {
	nodes := t.trafficByValue(nodeColumn)
	inPlace := 0.0
	for _, s := range t.series {
		isKnown := nodes[s.values[nodeColumn]].all[base] > 0
		if isKnown && s.in[base].count == 0 && values[s.values[column]].belongsTo(current) {
			inPlace += s.in[current].count / t.counts[current]
		}
	}
	return inPlace >= minSwapShare/2
}

// isTakeover reports whether the shift of a candidate comes from its predecessors, while its own values in the two
// windows are alike. The candidate describes series in the window w.
func (t *table) isTakeover(c *candidate, w int) bool {
	if !slices.ContainsFunc(c.conditions, func(c condition) bool { return t.successors[w][c] }) {
		return false
	}

	var own shift
	hasPast := false
	for _, s := range t.series {
		if !c.selects(s) {
			continue
		}
		before, after := &s.in[base], &s.in[current]
		hasPast = hasPast || s.in[1-w].count > 0
		if before.count > 0 && after.count > 0 {
			weight := 1 / (1/before.count + 1/after.count)
			own.add(shift{weight: weight, sum: weight * (after.geometric.level - before.geometric.level)}, 1)
		}
	}
	return hasPast && own.sum*math.Copysign(1, c.shift) <= own.weight*math.Abs(c.shift)/2
}

// describeReplacement returns the label in which most traffic has passed from one value to another, or nil. selector is
// that of the query.
func (t *table) describeReplacement(selector window.Metric) (*window.Replacement, error) {
	var (
		found [2]condition // the old and the new value
		most  float64
	)
	for column := nodeColumn + 1; column < len(t.columns); column++ {
		if !t.columns[column].isRolledOut {
			continue
		}

		var (
			leaders     [2]condition
			lead, total [2]float64
		)
		for value, v := range t.trafficByValue(column) {
			for w := range leaders {
				total[w] += max(0, v.gain(w))
				if v.gain(w) > lead[w] {
					lead[w] = v.gain(w)
					leaders[w] = condition{column, int32(value)}
				}
			}
		}

		// A label that names pods has no pair of values that stands for the roll-out.
		moved := min(lead[base], lead[current])
		if moved > total[current]/2 && float32(moved) > float32(most) { // without the rounding errors of sums
			found, most = leaders, moved
		}
	}
	if most == 0 {
		return nil, nil
	}

	p, err := t.mergeByCauses([]candidate{
		{conditions: []condition{found[base]}},
		{conditions: []condition{found[current]}},
	})
	if err != nil {
		return nil, err
	}

	before, after := t.labelOf(found[base]), t.labelOf(found[current])
	r := &window.Replacement{
		Label:     before.Name,
		OldValue:  before.Value,
		NewValue:  after.Value,
		OldMetric: narrow(selector, []window.Label{before}),
		NewMetric: narrow(selector, []window.Label{after}),
	}
	r.Old, _ = p.describe(func(causes uint) bool { return causes == 1<<base })
	r.New, _ = p.describe(func(causes uint) bool { return causes == 1<<current })
	return r, nil
}
