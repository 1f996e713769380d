package storage

import (
	"errors"
	"slices"
	"unique"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	noUnit = unique.Make("")

	// unitOrNone is the unit of a total whose metrics differ in theirs. No label value contains NUL.
	unitOrNone = unique.Make("\x00")
)

// findUnits sets the units of each group. A metric counts only if the selected nodes have values of it in the
// query's windows. So an old unit is no longer reported once its values have left them.
func (p *planner) findUnits(plan *queryPlan) error {
	var mixed []*metricGroup
	for i := range plan.groups {
		g := &plan.groups[i]
		if slices.ContainsFunc(g.metrics, func(s source) bool { return s.unit == unitOrNone }) {
			mixed = append(mixed, g)
		} else if err := p.findUnitsOfSources(plan, g); err != nil {
			return err
		}
	}
	if len(mixed) == 0 {
		return nil
	}

	stated, err := p.selection.selected.listStatedUnits()
	if err != nil {
		return err
	}
	for _, unit := range stated {
		if err := p.findUnitBehindTotals(plan, mixed, unit, match.In(window.UnitLabel, unit)); err != nil {
			return err
		}
	}

	stated, err = p.selection.selected.listPrometheusUnits(plan.resultSpan)
	if err != nil {
		return err
	}
	for _, unit := range append(stated, "") {
		err := p.findUnitBehindTotals(plan, mixed, unit, match.In(window.UnitLabel, ""), match.In(window.PrometheusUnitLabel, unit))
		if err != nil {
			return err
		}
	}

	for _, g := range mixed {
		g.units = lists.SortedSet(g.units)
	}
	return nil
}

func (p *planner) findUnitsOfSources(plan *queryPlan, g *metricGroup) error {
	if len(g.metrics) == 0 {
		return nil
	}

	first := g.metrics[0].unit
	byUnit := map[unique.Handle[string]][]source{first: g.metrics}
	switch {
	case slices.ContainsFunc(g.metrics, func(s source) bool { return s.unit != first }):
		clear(byUnit)
		for _, s := range g.metrics {
			byUnit[s.unit] = append(byUnit[s.unit], s)
		}
	case p.partial == nil: // any result has this unit
		g.units = []string{first.Value()}
		return nil
	case first == noUnit && len(p.windows) > 0 && len(p.query.GroupBy) > 0:
		return nil // PromQL has many such groups, and compares only stated units
	}

	for unit, sources := range byUnit {
		hasRows, err := p.hasRows(plan, g, sources)
		if err != nil {
			return err
		}
		if hasRows {
			g.units = append(g.units, unit.Value())
		}
	}
	slices.Sort(g.units)
	return nil
}

// findUnitBehindTotals adds a unit to the groups that have values of it. Their totals cannot tell, so it reads the
// metrics that meet the conditions, until it has found one for each group.
func (p *planner) findUnitBehindTotals(plan *queryPlan, groups []*metricGroup, unit string, conditions ...LabelCondition) error {
	pending := make(map[string]*metricGroup)
	for _, g := range groups {
		pending[p.keyOfGroup(g.labels)] = g
	}

	selected := p.selection.selected
	ofUnit := selected.withConditions(slices.Concat(selected.conditions, conditions)...)
	err := ofUnit.eachIn(plan.resultSpan, p.nodeFilter.listedSet, forEachMetric(func(m *metric) error {
		key := p.keyOfGroup(m.nameWithLabels().Group(p.query.GroupBy))
		g := pending[key]
		if g == nil {
			return p.probe.countRow()
		}

		t, err := p.probe.readMetric(m)
		if err != nil {
			return err
		}
		if hasRows, err := p.hasRows(plan, g, []source{newSource(t, unit)}); !hasRows {
			return err
		}

		g.units = append(g.units, unit)
		delete(pending, key)
		if len(pending) == 0 {
			return errFound
		}
		return nil
	}))

	if p.probe.reachedRowLimit(err) {
		for _, g := range pending {
			g.units = append(g.units, unit)
		}
		return nil
	}
	_, err = wasFound(err)
	return err
}

// hasRows reports whether the nodes of a group have values of some sources in the query's windows. At the limit on
// rows it assumes so.
func (p *planner) hasRows(plan *queryPlan, g *metricGroup, sources []source) (bool, error) {
	visit := func(bucketRows) error { return errFound }
	if plan.rowKind == nodeRows {
		reader := p.probe.newNodeRowReader(g.nodes, nodeRowKeys)
		visit = func(b bucketRows) error { return reader.read(b, func(int, evaluate.Row) error { return errFound }) }
	}

	cover, err := p.buildCover(plan, nil, plan.resultSpan)
	if err != nil {
		return false, err
	}

	err = p.probe.eachBucket(sources, cover, visit)
	if errors.Is(err, errFound) || p.probe.reachedRowLimit(err) {
		return true, nil
	}
	return false, err
}

// listStatedUnits returns the sorted units that the metrics of the name have ever stated.
func (r *familyReader) listStatedUnits() (units []string, _ error) {
	if r.archived != nil {
		units = slices.Clone(r.archived.Units)
	}
	postings, err := r.resident.valuePostings(window.UnitLabel, 0)
	for _, p := range postings {
		units = append(units, p.key)
	}

	return evaluate.StatedUnits(lists.SortedSet(units)), err
}

// listPrometheusUnits returns the sorted values of window.PrometheusUnitLabel, at least those of a span.
func (r *familyReader) listPrometheusUnits(span window.Span) (units []string, err error) {
	add := func(sets labelSets, _ *rows.NodeSet) error {
		postings, err := sets.valuePostings(window.PrometheusUnitLabel, 0)
		units = append(units, lists.Map(postings, func(p posting) string { return p.key })...)
		return err
	}

	// The archive's summary has only the name of the label, so its chunks must be read.
	if r.archived != nil && slices.Contains(r.archived.Labels, window.PrometheusUnitLabel) {
		err = r.eachIn(span, nil, add)
	} else {
		err = add(r.resident, nil)
	}
	return evaluate.StatedUnits(lists.SortedSet(units)), err
}
