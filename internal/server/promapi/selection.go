package promapi

import (
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file translates the parameters match[], start and end into filters of the store.
// A metric is listed under its stored name and under its name with the unit, so the
// conditions on names are evaluated here, on the names and units that the store has.

// selection is one branch of one of the request's selectors.
type selection struct {
	promql.Selector
	selector int            // position in the request
	filter   storage.Filter // with the names that the selector may stand for
}

// selections returns the branches of all selectors.
func (p *request) selections() ([]*selection, error) {
	var selectors []promql.Selector
	for _, text := range p.form["match[]"] {
		sel, err := promql.ParseSelector(text)
		if err != nil {
			return nil, err
		}
		selectors = append(selectors, sel)
	}
	if len(selectors) == 0 {
		selectors = []promql.Selector{{}}
	}
	from, err := p.timeParam("start", window.MinTime*1000)
	if err != nil {
		return nil, err
	}
	to, err := p.timeParam("end", window.MaxTime*1000)
	if err != nil {
		return nil, err
	}
	span := window.Span{From: time.UnixMilli(from).Unix(), To: time.UnixMilli(to).Unix() + 1} // the end is included
	var list []*selection
	for i, sel := range selectors {
		for _, b := range sel.Branches() {
			list = append(list, &selection{sel, i, narrow(storage.Filter{Names: sel.StoredNames(), Node: b.Node, Span: span}, b.Labels...)})
		}
	}
	return list, nil
}

// narrow returns f with further conditions.
func narrow(f storage.Filter, conditions ...promql.Condition) storage.Filter {
	f.Labels = slices.Clip(f.Labels)
	for _, c := range conditions {
		f.Labels = append(f.Labels, c)
	}
	return f
}

// selectedName is a name under which a selection lists metrics.
type selectedName struct {
	*selection
	stored string
	unit   string // of the metrics, if the name ends in it; otherwise empty, for all metrics
	shown  string
}

// selectedNames returns the names that the request selects, for each selection in the order
// of the stored names. Unless only is empty, it returns no other name.
func (p *request) selectedNames(only string) ([]selectedName, error) {
	selections, err := p.selections()
	if err != nil {
		return nil, err
	}
	var all []selectedName
	for _, s := range selections {
		if only != "" && s.filter.Names == nil {
			s.filter.Names = s.WithName(only).StoredNames()
		}
		names, err := p.namesOf(s)
		if err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(names, func(n selectedName) bool { return only != "" && n.shown != only })...)
	}
	return all, nil
}

// namesOf returns the names of a selection. As in expressions, a stored name hides the same
// name with a unit.
func (p *request) namesOf(s *selection) ([]selectedName, error) {
	units, err := p.reader.Names(p.ctx, s.filter)
	if err != nil {
		return nil, err
	}
	var names []selectedName
	var withUnits []string
	for _, stored := range slices.Sorted(maps.Keys(units)) {
		if shown, ok := s.MatchName(stored); ok {
			names = append(names, selectedName{s, stored, "", shown})
		}
		for _, unit := range units[stored] {
			withUnit := promql.NameWithUnit(stored, unit)
			if shown, ok := s.MatchName(withUnit); ok && withUnit != "" {
				names, withUnits = append(names, selectedName{s, stored, unit, shown}), append(withUnits, withUnit)
			}
		}
	}
	if len(withUnits) == 0 {
		return names, nil
	}
	hiding, err := p.Units(p.ctx, withUnits)
	if err != nil || len(hiding) == 0 {
		return names, err
	}
	return slices.DeleteFunc(names, func(n selectedName) bool {
		_, hidden := hiding[promql.NameWithUnit(n.stored, n.unit)]
		return hidden
	}), nil
}

// nameGroup is the names of one selection and unit, which one filter lists.
type nameGroup struct {
	filter storage.Filter
	names  map[string]*selectedName // by stored name
}

func groupNames(names []selectedName) []*nameGroup {
	type key struct {
		*selection
		unit string
	}
	var groups []*nameGroup
	byKey := make(map[key]*nameGroup)
	for i, n := range names {
		g := byKey[key{n.selection, n.unit}]
		if g == nil {
			g = &nameGroup{n.filter, make(map[string]*selectedName)}
			if g.filter.Names = nil; n.unit != "" {
				g.filter = narrow(g.filter, promql.UnitIn(n.unit))
			}
			groups, byKey[key{n.selection, n.unit}] = append(groups, g), g
		}
		g.filter.Names, g.names[n.stored] = append(g.filter.Names, n.stored), &names[i]
	}
	return groups
}

// filters returns filters that together select the request's series, under whatever name.
func (p *request) filters() ([]storage.Filter, error) {
	selections, err := p.selections()
	if err != nil {
		return nil, err
	}
	var filters []storage.Filter
	for _, s := range selections {
		if s.AnyName() {
			filters = append(filters, s.filter)
			continue
		}
		names, err := p.namesOf(s)
		if err != nil {
			return nil, err
		}
		for _, g := range groupNames(names) {
			filters = append(filters, g.filter)
		}
	}
	return filters, nil
}
