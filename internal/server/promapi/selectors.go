package promapi

import (
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file translates the parameters match[], start and end into storage filters.
//
// PromQL knows a metric by its stored name, such as x, and also with a unit suffix, such as
// x_seconds. The store indexes only stored names, so this file evaluates the conditions on names
// itself.

// selectorWithFilter pairs a match[] selector with one of its storage filters. A selector has
// several filters if it uses a label with several meanings. For example, "node" can be the node ID
// or a stored label.
type selectorWithFilter struct {
	promql.Selector
	selectorIndex int // index of the selector among the request's match[] parameters
	// isUpSelector is true if the request asked for the metric "up". dmt then removes the name from
	// the selector, which makes it match all metrics.
	isUpSelector  bool
	storageFilter storage.Filter // selects the stored metrics that the selector can refer to
	// knownNames has the matches of the selector's name alone, at any time. It is nil unless they were looked up.
	knownNames []matchedMetricName
}

// upMetricName is the metric from which most dashboards fill their variables.
const upMetricName = "up"

// selectorsWithFilters translates the request's match[] selectors into storage filters.
func (p *apiRequest) selectorsWithFilters() ([]*selectorWithFilter, error) {
	span, err := p.requestedSpan()
	if err != nil {
		return nil, err
	}
	texts := p.form["match[]"]
	if len(texts) == 0 {
		return []*selectorWithFilter{{storageFilter: storage.Filter{Span: span}}}, nil
	}
	var list []*selectorWithFilter
	for i, text := range texts {
		sel, err := p.parseSelector(text)
		if err != nil {
			return nil, err
		}
		branches, err := sel.Branches(p.senderNodeLabel)
		if err != nil {
			return nil, err
		}
		for _, b := range branches {
			branch := sel
			branch.selectorIndex = i
			branch.storageFilter = withConditions(storage.Filter{Names: sel.StoredNames(), Span: span}, b...)
			list = append(list, &branch)
		}
	}
	return list, nil
}

// parseSelector parses a match[] selector. Without an upstream Prometheus, it warns if the metric is unknown.
// The exception is "up", which then selects all metrics. The result has no filter yet.
func (p *apiRequest) parseSelector(text string) (selectorWithFilter, error) {
	sel, err := promql.ParseSelector(text)
	if err != nil || sel.Name() == "" || p.upstream != nil {
		return selectorWithFilter{Selector: sel}, err
	}

	names, err := p.metricNamesMatchedBy(&selectorWithFilter{Selector: sel, storageFilter: storage.Filter{Names: sel.StoredNames()}})
	switch {
	case err != nil || len(names) > 0:
	case sel.Name() == upMetricName:
		return selectorWithFilter{Selector: sel.WithoutName(), isUpSelector: true}, nil
	default:
		p.WarnUnknown(sel.Name())
	}
	return selectorWithFilter{Selector: sel, knownNames: names}, err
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

// withConditions returns f with additional conditions.
func withConditions(f storage.Filter, conditions ...match.Condition) storage.Filter {
	f.Labels = slices.Clip(f.Labels)
	for _, c := range conditions {
		f.Labels = append(f.Labels, c)
	}
	return f
}

// matchedMetricName is one metric name that a selector matches. It holds both the stored name and
// the name shown in PromQL, which may have a suffix such as _seconds or _bucket.
type matchedMetricName struct {
	*selectorWithFilter
	storedName string
	// the unit that promQLName has as a suffix, as in x_seconds; empty if there is none
	unit             string
	promQLName       string
	hasClassicSuffix bool // promQLName ends in _bucket, _count or _sum, like a classic histogram's series
}

// metricNamesMatchedByAny returns the metric names that any of the selectors match. A non-empty
// onlyName restricts the result to that PromQL name. The result is ordered by selector, and then by
// stored name.
func (p *apiRequest) metricNamesMatchedByAny(branches []*selectorWithFilter, onlyName string) ([]matchedMetricName, error) {
	var all []matchedMetricName
	for _, s := range branches {
		if s.isUpSelector {
			continue
		}
		if onlyName != "" {
			s.Selector = s.WithName(onlyName)
			s.storageFilter.Names = s.StoredNames()
		}
		names, err := p.metricNamesMatchedBy(s)
		if err != nil {
			return nil, err
		}
		all = append(all, names...)
		if err := querymem.From(p.ctx).Need(querymem.Union, len(all), matchedNameBytes); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// metricNamesMatchedBy returns the metric names that s matches. A name such as x_seconds can mean
// either a stored metric of that name, or the metric x with the unit seconds. If both exist, the
// stored name wins, as it does in PromQL expressions.
func (p *apiRequest) metricNamesMatchedBy(s *selectorWithFilter) ([]matchedMetricName, error) {
	filter := s.storageFilter
	filter.Awaits = s.MayMatchRemoval
	units, err := p.reader.Names(p.ctx, filter)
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

// metricNamesFilter is one storage filter that selects several metric names. All the names come
// from the same selector and have the same unit.
type metricNamesFilter struct {
	storageFilter     storage.Filter
	matchByStoredName map[string]*matchedMetricName
}

// filtersForNames builds the storage filters that select the given metric names. Names with the
// same selector and unit share a filter. Each filter records only the first PromQL name of a stored
// metric.
func filtersForNames(names []matchedMetricName) []*metricNamesFilter {
	type key struct {
		*selectorWithFilter
		unit string
	}
	var groups []*metricNamesFilter
	byKey := make(map[key]*metricNamesFilter)
	for i, n := range names {
		g := byKey[key{n.selectorWithFilter, n.unit}]
		if g == nil {
			g = &metricNamesFilter{n.storageFilter, make(map[string]*matchedMetricName)}
			g.storageFilter.Names = nil
			if n.unit != "" {
				g.storageFilter = withConditions(g.storageFilter, match.In(window.UnitLabel, n.unit))
			}
			groups, byKey[key{n.selectorWithFilter, n.unit}] = append(groups, g), g
		}
		if g.matchByStoredName[n.storedName] == nil {
			g.storageFilter.Names, g.matchByStoredName[n.storedName] = append(g.storageFilter.Names, n.storedName), &names[i]
		}
	}
	return groups
}

// storageFiltersFor returns the storage filters that together select the series of a selector. The
// selector may name a metric with or without a suffix such as _seconds.
func (p *apiRequest) storageFiltersFor(s *selectorWithFilter) ([]storage.Filter, error) {
	if s.AnyName() {
		return []storage.Filter{s.storageFilter}, nil
	}

	// If the name can mean only one metric, the conditions leave that one or nothing.
	if len(s.knownNames) == 1 {
		only := s.knownNames[0]
		only.selectorWithFilter = s
		return []storage.Filter{filtersForNames([]matchedMetricName{only})[0].storageFilter}, nil
	}

	names, err := p.metricNamesMatchedBy(s)
	var filters []storage.Filter
	for _, g := range filtersForNames(names) {
		filters = append(filters, g.storageFilter)
	}
	return filters, err
}
