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
	selector  int            // position in the request
	ofTargets bool           // it is a selector of up, without the name
	filter    storage.Filter // with the names that the selector may stand for
}

// upName is the metric from which most dashboards fill their variables.
const upName = "up"

// selections returns the branches of all selectors.
func (p *request) selections() ([]*selection, error) {
	span, err := p.listSpan()
	if err != nil {
		return nil, err
	}
	texts := p.form["match[]"]
	if len(texts) == 0 {
		return []*selection{{filter: storage.Filter{Span: span}}}, nil
	}
	var list []*selection
	for i, text := range texts {
		sel, ofTargets, err := p.parseSelector(text)
		if err != nil {
			return nil, err
		}
		branches, err := sel.Branches()
		if err != nil {
			return nil, err
		}
		for _, b := range branches {
			list = append(list, &selection{sel, i, ofTargets, narrow(storage.Filter{Names: sel.StoredNames(), Node: b.Node(), Span: span}, b.Labels...)})
		}
	}
	return list, nil
}

// parseSelector reads a selector. Without an upstream it warns of an unknown metric, and lets up
// stand for all metrics.
func (p *request) parseSelector(text string) (sel promql.Selector, ofTargets bool, err error) {
	if sel, err = promql.ParseSelector(text); err != nil || sel.Name() == "" || p.upstream != nil {
		return sel, false, err
	}
	names, err := p.namesOf(&selection{Selector: sel, filter: storage.Filter{Names: sel.StoredNames()}})
	switch {
	case err != nil || len(names) > 0:
	case sel.Name() == upName:
		return sel.WithoutName(), true, nil
	default:
		p.WarnUnknown(sel.Name())
	}
	return sel, false, err
}

// listSpan returns the time of the parameters start and end.
func (p *request) listSpan() (window.Span, error) {
	from, err := p.timeParameter("start", window.MinTime*1000)
	if err != nil {
		return window.Span{}, err
	}
	to, err := p.timeParameter("end", window.MaxTime*1000)
	return window.Span{From: time.UnixMilli(from).Unix(), To: time.UnixMilli(to).Unix() + 1}, err // the end is included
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
	stored  string
	unit    string // of the metrics, if the name ends in it; otherwise empty, for all metrics
	shown   string
	classic bool // shown ends in _bucket, _count or _sum
}

// selectedNames returns the names that some selections select, for each selection in the order
// of the stored names. Unless only is empty, it returns no other name.
func (p *request) selectedNames(selections []*selection, only string) ([]selectedName, error) {
	var all []selectedName
	for _, s := range selections {
		if s.ofTargets {
			continue
		}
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
		for _, shown := range s.MatchNames(stored) {
			names = append(names, selectedName{s, stored, "", shown, shown != stored})
		}
		for _, unit := range units[stored] {
			withUnit := promql.NameWithUnit(stored, unit)
			if withUnit == "" {
				continue
			}
			for _, shown := range s.MatchNames(withUnit) {
				names, withUnits = append(names, selectedName{s, stored, unit, shown, shown != withUnit}), append(withUnits, withUnit)
			}
		}
	}
	if len(withUnits) == 0 {
		return names, nil
	}
	hiding, err := p.reader.Names(p.ctx, storage.Filter{Names: withUnits})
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

// groupNames keeps the first name of each stored name, selection and unit.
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
		if g.names[n.stored] == nil {
			g.filter.Names, g.names[n.stored] = append(g.filter.Names, n.stored), &names[i]
		}
	}
	return groups
}

// filtersOf returns filters that together select the series of s, under whatever name.
func (p *request) filtersOf(s *selection) ([]storage.Filter, error) {
	if s.AnyName() {
		return []storage.Filter{s.filter}, nil
	}
	names, err := p.namesOf(s)
	var filters []storage.Filter
	for _, g := range groupNames(names) {
		filters = append(filters, g.filter)
	}
	return filters, err
}
