package promapi

import (
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file translates the parameters match[], start and end into storage filters. A metric is
// listed both under its stored name and under that name with a unit suffix. The store indexes only
// the stored name, so conditions on names are evaluated in this file.

// selectorBranch is one storage filter derived from a match[] selector. A selector has several
// branches if one of its labels can refer to different stored labels.
type selectorBranch struct {
	promql.Selector
	selectorIndex int // index of the selector among the request's match[] parameters
	// isUpSelector is true if the selector named the metric "up". The name has then been removed,
	// so that the selector matches all metrics.
	isUpSelector bool
	filter       storage.Filter // restricted to the stored names that the selector can refer to
}

// upMetricName is the metric from which most dashboards fill their variables.
const upMetricName = "up"

// selectorBranches returns the branches of all match[] selectors of the request.
func (p *apiRequest) selectorBranches() ([]*selectorBranch, error) {
	span, err := p.requestedSpan()
	if err != nil {
		return nil, err
	}
	texts := p.form["match[]"]
	if len(texts) == 0 {
		return []*selectorBranch{{filter: storage.Filter{Span: span}}}, nil
	}
	var list []*selectorBranch
	for i, text := range texts {
		sel, isUpSelector, err := p.parseSelector(text)
		if err != nil {
			return nil, err
		}
		branches, err := sel.Branches()
		if err != nil {
			return nil, err
		}
		for _, b := range branches {
			list = append(list, &selectorBranch{sel, i, isUpSelector, withConditions(storage.Filter{Names: sel.StoredNames(), Node: b.Node(), Span: span}, b.Labels...)})
		}
	}
	return list, nil
}

// parseSelector parses a match[] selector. If there is no upstream, it warns about an unknown
// metric, and treats "up" as matching all metrics.
func (p *apiRequest) parseSelector(text string) (sel promql.Selector, isUpSelector bool, err error) {
	if sel, err = promql.ParseSelector(text); err != nil || sel.Name() == "" || p.upstream != nil {
		return sel, false, err
	}
	names, err := p.namesMatchedBy(&selectorBranch{Selector: sel, filter: storage.Filter{Names: sel.StoredNames()}})
	switch {
	case err != nil || len(names) > 0:
	case sel.Name() == upMetricName:
		return sel.WithoutName(), true, nil
	default:
		p.WarnUnknown(sel.Name())
	}
	return sel, false, err
}

// requestedSpan returns the span that the parameters start and end describe.
func (p *apiRequest) requestedSpan() (window.Span, error) {
	from, err := p.timeParameter("start", window.MinTime*1000)
	if err != nil {
		return window.Span{}, err
	}
	to, err := p.timeParameter("end", window.MaxTime*1000)
	// the end parameter is inclusive, but a span is half-open
	return window.Span{From: time.UnixMilli(from).Unix(), To: time.UnixMilli(to).Unix() + 1}, err
}

// withConditions returns f with additional label conditions.
func withConditions(f storage.Filter, conditions ...promql.Condition) storage.Filter {
	f.Labels = slices.Clip(f.Labels)
	for _, c := range conditions {
		f.Labels = append(f.Labels, c)
	}
	return f
}

// matchedMetricName is one metric name that a selector branch matches, as stored and as shown to
// PromQL.
type matchedMetricName struct {
	*selectorBranch
	storedName       string
	unit             string // if the shown name has a unit suffix, only metrics with this unit match; otherwise empty
	shownName        string
	hasClassicSuffix bool // the shown name ends in _bucket, _count or _sum
}

// selectedNames returns the metric names that the branches match, ordered by branch and then by
// stored name. If onlyName is not empty, all other names are omitted.
func (p *apiRequest) selectedNames(branches []*selectorBranch, onlyName string) ([]matchedMetricName, error) {
	var all []matchedMetricName
	for _, s := range branches {
		if s.isUpSelector {
			continue
		}
		if onlyName != "" && s.filter.Names == nil {
			s.filter.Names = s.WithName(onlyName).StoredNames()
		}
		names, err := p.namesMatchedBy(s)
		if err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(names, func(n matchedMetricName) bool { return onlyName != "" && n.shownName != onlyName })...)
	}
	return all, nil
}

// namesMatchedBy returns the metric names that a branch matches. If adding a unit suffix to one
// name yields another stored name, the stored name takes precedence, as it does in expressions.
func (p *apiRequest) namesMatchedBy(s *selectorBranch) ([]matchedMetricName, error) {
	units, err := p.reader.Names(p.ctx, s.filter)
	if err != nil {
		return nil, err
	}
	var names []matchedMetricName
	var withUnits []string
	for _, stored := range slices.Sorted(maps.Keys(units)) {
		for _, shown := range s.MatchNames(stored) {
			names = append(names, matchedMetricName{s, stored, "", shown, shown != stored})
		}
		for _, unit := range units[stored] {
			withUnit := promql.NameWithUnit(stored, unit)
			if withUnit == "" {
				continue
			}
			for _, shown := range s.MatchNames(withUnit) {
				names, withUnits = append(names, matchedMetricName{s, stored, unit, shown, shown != withUnit}), append(withUnits, withUnit)
			}
		}
	}
	if len(withUnits) == 0 {
		return names, nil
	}
	shadowingNames, err := p.reader.Names(p.ctx, storage.Filter{Names: withUnits})
	if err != nil || len(shadowingNames) == 0 {
		return names, err
	}
	return slices.DeleteFunc(names, func(n matchedMetricName) bool {
		_, hidden := shadowingNames[promql.NameWithUnit(n.storedName, n.unit)]
		return hidden
	}), nil
}

// nameGroup holds the names that share a selector branch and a unit, and so can be listed with one
// storage filter.
type nameGroup struct {
	filter       storage.Filter
	byStoredName map[string]*matchedMetricName
}

// groupNames groups names by selector branch and unit. Within a group, it keeps only the first
// shown name of each stored name.
func groupNames(names []matchedMetricName) []*nameGroup {
	type key struct {
		*selectorBranch
		unit string
	}
	var groups []*nameGroup
	byKey := make(map[key]*nameGroup)
	for i, n := range names {
		g := byKey[key{n.selectorBranch, n.unit}]
		if g == nil {
			g = &nameGroup{n.filter, make(map[string]*matchedMetricName)}
			if g.filter.Names = nil; n.unit != "" {
				g.filter = withConditions(g.filter, promql.UnitIn(n.unit))
			}
			groups, byKey[key{n.selectorBranch, n.unit}] = append(groups, g), g
		}
		if g.byStoredName[n.storedName] == nil {
			g.filter.Names, g.byStoredName[n.storedName] = append(g.filter.Names, n.storedName), &names[i]
		}
	}
	return groups
}

// storageFiltersFor returns storage filters that together select the series of s under any of their
// names.
func (p *apiRequest) storageFiltersFor(s *selectorBranch) ([]storage.Filter, error) {
	if s.AnyName() {
		return []storage.Filter{s.filter}, nil
	}
	names, err := p.namesMatchedBy(s)
	var filters []storage.Filter
	for _, g := range groupNames(names) {
		filters = append(filters, g.filter)
	}
	return filters, err
}
