package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/window"
)

// A graph needs to know when a group was live only for its windows without values. This file skips the other
// work of LiveGroups; see Filter.LiveNeed. A group without any values is unknown to the caller, so only storage
// can tell whether there is one.

// neededGroup is a group that may exist, with the time in which the caller needs it.
type neededGroup struct {
	labels []window.Label
	key    string // evaluate.GroupKey of labels
	spans  spanset.Set
}

// findNeededGroups sets g.needed, and returns a part of the filter's span that encloses their needed time.
func (g *liveSeriesGrouper) findNeededGroups(l *listingEvaluator) (enclosing window.Span, _ error) {
	groups, ok, err := l.listPossibleGroups(g.groupBy)
	if err != nil || !ok {
		return l.filter.Span, err
	}

	for _, labels := range groups {
		if spans := callUnguarded(g.need, labels); len(spans) > 0 {
			g.needed = append(g.needed, neededGroup{labels, evaluate.GroupKey(labels), spans})
			enclosing = spanset.Enclosing(enclosing, window.Span{From: spans[0].From, To: spans[len(spans)-1].To})
		}
	}
	return enclosing.Intersect(l.filter.Span), nil
}

// needsChunk reports whether a chunk can add to the result within a span. It must have the labels of the filter, and of
// a group that is needed in the chunk's time and not yet known to be live then.
func (g *liveSeriesGrouper) needsChunk(r *familyReader, e archive.Extent, within window.Span) bool {
	within = within.Intersect(e.Span.Outward(r.view.cluster.Tiers.Base()))
	first := slices.IndexFunc(g.needed, func(n neededGroup) bool { return g.isUndecided(n, within) })
	if g.needed != nil && first < 0 {
		return false
	}

	names := lists.Map(r.conditions, LabelCondition.Label)
	if g.needed != nil {
		names = append(names, g.groupBy...)
	}
	if len(names) == 0 {
		return true
	}
	values, ok := r.view.archive.LabelValues(r.archived, e.ID, names)
	if !ok {
		return true // reading the chunk reports the damage
	}
	if slices.ContainsFunc(r.conditions, func(c LabelCondition) bool { return !slices.ContainsFunc(values[c.Label()], c.Match) }) {
		return false
	}

	isAbsent := func(l window.Label) bool { return !slices.Contains(values[l.Name], l.Value) }
	return g.needed == nil || slices.ContainsFunc(g.needed[first:], func(n neededGroup) bool {
		return g.isUndecided(n, within) && !slices.ContainsFunc(n.labels, isAbsent)
	})
}

// isUndecided reports whether a group is needed at a time in a span, at which it is not yet known to be live.
func (g *liveSeriesGrouper) isUndecided(n neededGroup, within window.Span) bool {
	for span := range spanset.Within(n.spans, within) {
		if set, ok := g.labelSetIndexByValues[n.key]; !ok || g.byNode || !g.groups[set].isLiveThroughout(span) {
			return true
		}
	}
	return false
}

// listPossibleGroups returns the labels of all groups that the selected metrics have ever had, and maybe others.
// It takes them from a set of totals, which includes every metric of its name even before its rows are built.
// It returns false if no set keeps the groups apart.
func (l *listingEvaluator) listPossibleGroups(groupBy []string) (groups [][]window.Label, ok bool, _ error) {
	if len(groupBy) == 0 {
		return [][]window.Label{nil}, true, nil
	}
	if len(l.filter.Names) != 1 {
		return nil, false, nil
	}

	c := l.catalogue
	distinct := slices.Concat(groupBy, lists.Map(l.filter.Labels, LabelCondition.Label))
	set, usable := c.findSmallestTotalSet(l.residents, l.filter.Names[0], distinct)
	if set == nil {
		return nil, false, nil
	}
	filters, err := c.buildLabelFilters(l.ctx, usable.labels, l.filter.Labels)
	if err != nil {
		return nil, false, err
	}
	totals, ok := c.selectTotals(set, usable, filters, distinct, func(*total) bool { return true })

	for _, t := range totals {
		// The totals of one group are mostly adjacent.
		if labels := t.groupLabels(groupBy); len(groups) == 0 || !slices.Equal(labels, groups[len(groups)-1]) {
			groups = append(groups, labels)
		}
	}
	return groups, ok, nil
}

// findSmallestTotalSet returns the set of a name with the fewest totals that keeps the values of some labels
// apart, or nil.
func (c *catalogue) findSmallestTotalSet(r *residents, name string, labels []string) (*totalSet, *usableTotals) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	list := r.listsByName[name]
	if list == nil {
		return nil, nil
	}
	sets := slices.DeleteFunc(slices.Clone(list.family.totalSets), func(g *totalSet) bool {
		return g.isSwitchedOff() || slices.ContainsFunc(labels, func(label string) bool { return !g.separatesLabelValues(label) })
	})
	if len(sets) == 0 {
		return nil, nil
	}

	g := slices.MinFunc(sets, func(a, b *totalSet) int { return cmp.Compare(len(a.active.totals), len(b.active.totals)) })
	return g, &usableTotals{activeTotals: g.active, count: len(g.active.totals)}
}

// neededIndexes returns the metrics that may have been live in the time that is needed of their group.
func (p *liveSetsGrouper) neededIndexes() (indexes []int) {
	if p.need == nil {
		indexes = make([]int, len(p.positions))
		for i := range indexes {
			indexes[i] = i
		}
		return indexes
	}

	l := p.lister
	base := l.cluster.Tiers.Base()
	needed := lists.Map(p.classes.labels, func(labels []window.Label) spanset.Set { return callUnguarded(p.need, labels) })

	l.catalogue.mu.RLock()
	defer l.catalogue.mu.RUnlock()
	for i, position := range p.positions {
		spans := needed[p.classes.Classes[i]]
		if len(spans) == 0 {
			continue
		}

		// Before ClusterFormat2, the values show when a series was live.
		if values, live := l.sets.boundsAt(position); spanset.Overlaps(spans, live) || spanset.Overlaps(spans, values.Outward(base)) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}
