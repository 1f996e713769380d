package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// A graph needs to know when a group was live only for its windows without values. This file skips the other
// work of LiveGroups; see Filter.LiveNeed. A group without any values is unknown to the caller, so only storage
// can tell whether there is one.

// findNeededSpan returns a part of the filter's span that encloses the needed time of all selected groups.
func (g *liveSeriesGrouper) findNeededSpan(l *listingEvaluator) (window.Span, error) {
	whole := l.filter.Span
	groups, ok, err := l.listPossibleGroups(g.groupBy)
	if err != nil || !ok {
		return whole, err
	}

	var needed window.Span
	for _, labels := range groups {
		needed = spanset.Enclosing(needed, callUnguarded(g.need, labels).Intersect(whole))
		if needed == whole {
			break
		}
	}
	return needed, nil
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
	needed := lists.Map(p.classes.labels, func(labels []window.Label) window.Span { return callUnguarded(p.need, labels) })

	l.catalogue.mu.RLock()
	defer l.catalogue.mu.RUnlock()
	for i, position := range p.positions {
		span := needed[p.classes.Classes[i]]
		if span.Empty() {
			continue
		}

		// Before ClusterFormat2, the values show when a series was live.
		if values, live := l.sets.boundsAt(position); live.Overlaps(span) || values.Outward(base).Overlaps(span) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}
