package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// totalsPlan lists totals that together contain exactly the metrics that a query selects. They all
// belong to one totalSet.
type totalsPlan struct {
	totalSet *totalSet
	totals   []*total
	// for each total, one of the metrics that it includes; the result takes that metric's labels
	metricsForResultLabels []*metric
}

// totalsForSpan returns totals that can serve the query in a span. It returns false if the
// individual metrics must be read.
func (s *queryExecution) totalsForSpan(span window.Span) ([]*metricSnapshot, bool, error) {
	for _, p := range s.candidateTotalsPlans(span) {
		record, err := readTotalSet(s.tx, p.totalSet.number)
		if err != nil {
			return nil, false, err
		}
		if record.Retired || record.Unbuilt.Overlaps(span) {
			continue
		}
		targets := make([]*metricSnapshot, len(p.totals))
		for i, t := range p.totals {
			if targets[i], err = s.view.newMetricSnapshot(&t.metric); err != nil {
				return nil, false, err
			}
			targets[i].metricForResultLabels = p.metricsForResultLabels[i]
		}
		return targets, true, nil
	}
	return nil, false, nil
}

// candidateTotalsPlans returns the alternative sets of totals that could serve the query in a span,
// the smallest set first.
func (s *queryExecution) candidateTotalsPlans(span window.Span) (plans []totalsPlan) {
	c := s.selection
	if !c.usesLabelIndex || !c.metricVisibility.dependsOnlyOnMetricName {
		return nil
	}
	s.db.mu.RLock()
	defer s.db.mu.RUnlock()
	// A total is unusable if its metrics differ in a GroupBy label or in their unit.
	distinct := s.query.GroupBy
	if units := c.family.labelIndexes[window.UnitLabel]; units != nil && len(units.values) > 1 {
		distinct = append(slices.Clip(distinct), window.UnitLabel)
	}
	for _, g := range c.family.totalSets {
		if g.isSwitchedOff || g.number >= s.fileState.numTotalSets || !s.readsFleetRows && !g.hasNodeRows || !s.headsHaveAllDeltasOf(g) {
			continue
		}
		// Skip a plan with more than MaxGroups totals. The query may then exceed its limit on
		// result groups, and only the individual metrics can show whether it does.
		if p, ok := g.planQuery(c.filters, distinct, span); ok && len(p.totals) <= window.MaxGroups {
			plans = append(plans, p)
		}
	}
	slices.SortStableFunc(plans, func(a, b totalsPlan) int { return cmp.Compare(len(a.totals), len(b.totals)) })
	return plans
}

// headsHaveAllDeltasOf reports whether the snapshot's unflushed data is complete for the totals of
// g. It is incomplete if a non-empty head was begun before these totals were switched on. DB.mu is
// held.
func (v *view) headsHaveAllDeltasOf(g *totalSet) bool {
	return !slices.ContainsFunc(v.heads[:], func(h headView) bool { return h.deltaCount > 0 && h.head.sequenceNumber < g.firstHeadWithDeltas })
}

// planQuery returns the totals in g that match the label filters. The distinct argument lists
// labels whose values the query must keep apart. planQuery returns false if a total mixes several
// values of such a label, or of a filtered label. DB.mu is held.
func (g *totalSet) planQuery(filters []labelFilter, distinct []string, span window.Span) (totalsPlan, bool) {
	p := totalsPlan{totalSet: g}
	for _, t := range g.totals {
		rejects := func(f labelFilter) bool {
			return !t.varyingLabels[f.Label()] && !f.accepts(valueOrEmpty(t.labels, f.Label()))
		}
		if len(t.sourceMetrics) == 0 || !t.valueSpan.Overlaps(span) || slices.ContainsFunc(filters, rejects) {
			continue
		}
		if slices.ContainsFunc(filters, func(f labelFilter) bool { return t.varyingLabels[f.Label()] }) ||
			slices.ContainsFunc(distinct, func(label string) bool { return t.varyingLabels[label] }) {
			return totalsPlan{}, false
		}
		p.totals, p.metricsForResultLabels = append(p.totals, t), append(p.metricsForResultLabels, t.sourceMetrics[0])
	}
	return p, true
}
