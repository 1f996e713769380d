package storage

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// totalsPlan lists totals that together contain exactly the metrics that a query selects. They all
// belong to one totalSet.
type totalsPlan []plannedTotal

// plannedTotal is a total with the labels of a metric that it includes, which the result takes.
type plannedTotal struct {
	metric *metric
	labels []window.Label

	variesInUnit bool // its metrics differ in a label that states a unit
}

// groupLabels returns the total's values of some labels.
func (t plannedTotal) groupLabels(names []string) []window.Label {
	return lists.Map(names, func(name string) window.Label { return window.Label{Name: name, Value: valueOrEmpty(t.labels, name)} })
}

func (p totalsPlan) mayExceedMaxGroups(groupBy []string) bool {
	if len(p) <= window.MaxGroups {
		return false
	}

	groups := make(map[string]bool)
	for _, t := range p {
		groups[joinLabelValues(t.labels, groupBy)] = true
	}
	return len(groups) > window.MaxGroups
}

// totalsForRequest returns the fewest totals that can serve a request. It returns false if the individual
// metrics must be read.
func (s *scanner) totalsForRequest(req sourceRequest) (totalsPlan, bool, error) {
	metrics := s.selection.selected
	if metrics.exact != nil || metrics.family == nil || !metrics.visibility.dependsOnlyOnMetricName {
		return nil, false, nil
	}

	chooser := &totalsChooser{scanner: s, sourceRequest: req, metrics: metrics, isMetByAll: make(map[int]bool)}
	sets := slices.Clone(s.catalogue.totalSetsOf(metrics.family))
	slices.SortStableFunc(sets, func(a, b *totalSet) int { return cmp.Compare(len(a.label), len(b.label)) })

	var plans []totalsPlan
	var planned []totalSetKey
	for _, g := range sets {
		// A set with further labels cannot need fewer totals, and has more to examine.
		if slices.ContainsFunc(planned, g.hasLabelsOf) {
			continue
		}

		p, ok, err := chooser.planSet(g)
		if err != nil {
			return nil, false, err
		}

		// Only the individual metrics can show whether a query exceeds its limit on result groups.
		if ok && !p.mayExceedMaxGroups(req.groupBy) {
			plans = append(plans, p)
			planned = append(planned, g.totalSetKey)
		}
	}

	if len(plans) == 0 {
		return nil, false, nil
	}
	best := slices.MinFunc(plans, func(a, b totalsPlan) int { return cmp.Compare(len(a), len(b)) })
	return best, !req.needsOnlyNodeSets || len(best) <= maxTotalsForNodeSets, nil
}

// maxTotalsForNodeSets limits the totals that are read to find a few nodes in their rows. With more, the label sets
// of those nodes are usually cheaper to read.
const maxTotalsForNodeSets = 32

// totalsChooser decides which totals of a set a request needs.
type totalsChooser struct {
	*scanner
	sourceRequest
	metrics *familyReader

	isMetByAll map[int]bool // caches the results of allMeet, by the index of the condition
}

// usableTotals is the state of a set of totals at one moment.
type usableTotals struct {
	*activeTotals
	count   int      // of activeTotals.totals
	varying []string // of the labels that the request concerns
}

// snapshotIfUsable returns the state of a set, or nil if the view cannot read it.
func (c *totalsChooser) snapshotIfUsable(g *totalSet) *usableTotals {
	oldestHead := uint64(math.MaxUint64)
	for _, h := range c.heads {
		if h.deltaCount > 0 {
			oldestHead = min(oldestHead, h.head.sequenceNumber)
		}
	}

	c.catalogue.mu.RLock()
	defer c.catalogue.mu.RUnlock()
	if g.isSwitchedOff() || g.number >= c.fileState.numTotalSets || oldestHead < g.firstHeadWithDeltas ||
		c.kind != fleetRows && !g.hasNodeRows && !c.needsOnlyNodeSets {
		return nil
	}

	labels := append(lists.Map(c.metrics.conditions, LabelCondition.Label), window.UnitLabel, window.PrometheusUnitLabel)
	return &usableTotals{g.active, len(g.active.totals), slices.DeleteFunc(labels, g.separatesLabelValues)}
}

// planSet returns the totals of g that the request needs. It returns false if they are not built, or if
// one mixes metrics that the request must keep apart.
func (c *totalsChooser) planSet(g *totalSet) (_ totalsPlan, ok bool, _ error) {
	usable := c.snapshotIfUsable(g)
	if usable == nil {
		return nil, false, nil
	}
	record, err := readTotalSet(c.tx, g.number)
	if err != nil || record.Retired || record.Unbuilt.Overlaps(c.span) {
		return nil, false, err
	}

	// Ignore a condition that every metric meets, such as the "All" of a dashboard variable.
	var conditions []LabelCondition
	for i, condition := range c.metrics.conditions {
		isIgnored := false
		if slices.Contains(usable.varying, condition.Label()) {
			if isIgnored, err = c.allMeet(i); err != nil {
				return nil, false, err
			}
		}
		if !isIgnored {
			conditions = append(conditions, condition)
		}
	}

	distinct := slices.Concat(c.groupBy, lists.Map(conditions, LabelCondition.Label))
	if slices.Contains(usable.varying, window.UnitLabel) {
		units, err := c.metrics.listStatedUnits()
		if err != nil {
			return nil, false, err
		}
		if len(units) > 1 {
			distinct = append(distinct, window.UnitLabel)
		}
	}

	filters, err := c.catalogue.buildLabelFilters(c.ctx, usable.labels, conditions)
	if err != nil {
		return nil, false, err
	}
	p, ok := c.catalogue.selectTotals(g, usable, filters, distinct, func(t *total) bool { return t.valueSpan.Overlaps(c.span) })
	return p, ok, nil
}

// selectTotals returns the wanted totals whose first metric passes the filters. It returns false if one that
// may pass them mixes several values of a label in distinct. The catalogue is locked during the calls of isWanted.
func (c *catalogue) selectTotals(
	g *totalSet, usable *usableTotals, filters []labelFilter, distinct []string, isWanted func(*total) bool,
) (totalsPlan, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if g.active != usable.activeTotals {
		return nil, false
	}

	bitmaps := lists.Map(filters, func(f labelFilter) []uint64 { return f.bitmap(0, (usable.count+63)/64) })
	isSeparated := lists.Map(filters, func(f labelFilter) bool { return g.separatesLabelValues(f.Label()) })
	mayVary := slices.DeleteFunc(distinct, g.separatesLabelValues)

	mayVaryInUnit := slices.Contains(usable.varying, window.UnitLabel)
	mayVaryInPrometheusUnit := slices.Contains(usable.varying, window.PrometheusUnitLabel)

	var p totalsPlan
totals:
	for at, t := range usable.totals[:usable.count] { // later totals are newer than the view
		for i, bitmap := range bitmaps {
			if bitmap[at/64]&(1<<(at%64)) == 0 && (isSeparated[i] || !t.varies(filters[i].Label())) {
				continue totals
			}
		}
		if !isWanted(t) {
			continue
		}

		if slices.ContainsFunc(mayVary, t.varies) {
			return nil, false
		}
		variesInUnit := mayVaryInUnit && t.varies(window.UnitLabel) || mayVaryInPrometheusUnit && t.varies(window.PrometheusUnitLabel)
		p = lists.AppendDoubling(p, plannedTotal{&t.metric, t.labels, variesInUnit})
	}
	return p, true
}

// negatedCondition is met by the values that do not meet a condition.
type negatedCondition struct{ LabelCondition }

func (negatedCondition) Equals() (string, bool)    { return "", false }
func (n negatedCondition) Match(value string) bool { return !n.LabelCondition.Match(value) }

// allMeet reports whether all metrics of the name that may have values in the span meet a condition. It
// reads only their label index.
func (c *totalsChooser) allMeet(index int) (bool, error) {
	if result, ok := c.isMetByAll[index]; ok {
		return result, nil
	}

	found, err := c.metrics.withConditions(negatedCondition{c.metrics.conditions[index]}).anyIn(c.span, nil)
	c.isMetByAll[index] = !found
	return !found, err
}
