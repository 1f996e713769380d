package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// totalsPlan lists totals that together contain exactly the metrics that a query selects. They all
// belong to one totalGrouping.
type totalsPlan struct {
	grouping     *totalGrouping
	totals       []*total
	labelSources []*metric // per total, an included metric that supplies the result's labels
}

// totalsForSpan returns totals that can serve the query in a span. It returns false if the
// individual metrics must be read.
func (s *queryExecution) totalsForSpan(span window.Span) ([]*queryTarget, bool, error) {
	for _, p := range s.candidateTotalsPlans(span) {
		record, err := readTotalGrouping(s.tx, p.grouping.number)
		if err != nil {
			return nil, false, err
		}
		if record.Retired || record.Unbuilt.Overlaps(span) {
			continue
		}
		targets := make([]*queryTarget, len(p.totals))
		for i, t := range p.totals {
			if targets[i], err = s.view.newQueryTarget(&t.metric); err != nil {
				return nil, false, err
			}
			targets[i].labelSource = p.labelSources[i]
		}
		return targets, true, nil
	}
	return nil, false, nil
}

// candidateTotalsPlans returns the alternative sets of totals that could serve the query in a span,
// the smallest set first.
func (s *queryExecution) candidateTotalsPlans(span window.Span) (plans []totalsPlan) {
	c := s.selection
	if !c.usesLabelIndex || !c.visibility.dependsOnlyOnName {
		return nil
	}
	s.db.mu.RLock()
	defer s.db.mu.RUnlock()
	// A total must not mix different values of these labels.
	distinct := s.query.GroupBy
	if units := c.family.labelIndexes[window.UnitLabel]; units != nil && len(units.values) > 1 {
		distinct = append(slices.Clip(distinct), window.UnitLabel)
	}
	for _, g := range c.family.totalGroupings {
		if g.isRetired || g.number >= s.fileState.numTotalGroupings || !s.readsFleetRows && !g.hasNodeRows || !s.headsIncludeGrouping(g) {
			continue
		}
		// Skip a plan with more than MaxGroups totals: only the individual metrics then show
		// whether the query exceeds the group limit.
		if p, ok := g.planQuery(c.filters, distinct, span); ok && len(p.totals) <= window.MaxGroups {
			plans = append(plans, p)
		}
	}
	slices.SortStableFunc(plans, func(a, b totalsPlan) int { return cmp.Compare(len(a.totals), len(b.totals)) })
	return plans
}

// headsIncludeGrouping reports whether the snapshot's heads contain all deltas for the totals of g.
// That is false if a non-empty head predates the activation of these totals. DB.mu is held.
func (v *view) headsIncludeGrouping(g *totalGrouping) bool {
	return !slices.ContainsFunc(v.heads[:], func(h headView) bool { return h.deltaCount > 0 && h.head.sequenceNumber < g.firstHeadSequence })
}

// planQuery selects the totals that pass the filters. It returns false if the filters may accept
// only some metrics of a total, or if the metrics of a selected total differ in one of the labels
// listed in distinct. DB.mu is held.
func (g *totalGrouping) planQuery(filters []labelFilter, distinct []string, span window.Span) (totalsPlan, bool) {
	p := totalsPlan{grouping: g}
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
		p.totals, p.labelSources = append(p.totals, t), append(p.labelSources, t.sourceMetrics[0])
	}
	return p, true
}
