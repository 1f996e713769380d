package storage

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/window"
)

// LiveGroup lists the spans in which any series of a group was live.
type LiveGroup struct {
	// Labels holds the group's labels, as returned by window.Metric.Group. Groups that differ only
	// in Node share the slice.
	Labels []window.Label
	// Node is window.AllNodes unless the groups are by node.
	Node string
	// Spans are ascending and not adjacent. They are clipped to the filter's span and to the
	// retention of node rows.
	Spans []window.Span
}

// LiveGroups groups the selected series that were live in f.Span by some labels, and by node
// if byNode is set. The groups are in no particular order, and an unknown name has none. More
// than 524,288 groups give a *window.InputError.
//
// A series is live in the buckets of its values, reports and ends, for 30 s after a report,
// and in gaps of up to 150 s between any of these. Before ClusterFormat2 was enabled, it is
// live from its first to its last value.
//
// A series is not live in the span of a quarantine, because its traffic there is withheld and
// not zero. A delete of all time removes its past. A delete of a shorter span leaves it live,
// without values.
func (db *DB) LiveGroups(ctx context.Context, f Filter, groupBy []string, byNode bool) ([]LiveGroup, error) {
	g := liveGroupCollector{groupBy: groupBy, byNode: byNode, maxGroups: db.queryLimits.maxLiveGroups, labelSetIndexByValues: make(map[string]uint32), groupIndexByKey: make(map[uint64]int)}
	if err := db.eachFamily(ctx, f, g.addFamily); err != nil {
		return nil, err
	}
	return g.groups, nil
}

// liveGroupCollector collects the result of LiveGroups.
type liveGroupCollector struct {
	groupBy   []string
	byNode    bool
	maxGroups int

	labelSets             [][]window.Label  // the distinct labels of the groups
	labelSetIndexByValues map[string]uint32 // maps labelValuesKey(labels) to an index in labelSets
	groups                []LiveGroup       // unless byNode is set, groups[i] has the labels labelSets[i]
	groupIndexByKey       map[uint64]int    // used if byNode is set; the key is label set index << 32 | node number
}

func (g *liveGroupCollector) addFamily(l *familyLister) error {
	metrics := l.matchingInFamily()
	l.applyNodeFilter()
	classes, count := l.partitionByLabels(g.groupBy)
	labelSets := make([]uint32, count) // for each class, its index in g.labelSets plus 1, or 0 if unassigned
	add := func(m *metric, node uint32, spans []window.Span) error {
		set := &labelSets[classes[m.indexInFamily]]
		if *set == 0 {
			*set = g.labelSetIndexOf(m) + 1
		}
		return g.add(l.listingEvaluator, *set-1, node, spans)
	}
	if err := l.eachLiveSeries(metrics, add); err != nil {
		return err
	}
	return l.eachSeriesBeforeLiveness(metrics, add)
}

// labelSetIndexOf returns the index in g.labelSets of the metric's grouping labels, adding them if
// needed.
func (g *liveGroupCollector) labelSetIndexOf(m *metric) uint32 {
	labels := m.nameWithLabels().Group(g.groupBy)
	key := labelValuesKey(labels)
	set, ok := g.labelSetIndexByValues[key]
	if !ok {
		set = uint32(len(g.labelSets))
		g.labelSetIndexByValues[key], g.labelSets = set, appendWithDoubledCapacity(g.labelSets, labels)
	}
	return set
}

// add adds the spans of a series to its group.
func (g *liveGroupCollector) add(l *listingEvaluator, set, node uint32, spans []window.Span) error {
	at, id := int(set), window.AllNodes
	if g.byNode {
		key, ok := uint64(set)<<32|uint64(node), false
		if at, ok = g.groupIndexByKey[key]; !ok {
			at, id = len(g.groups), l.nodes.id(node)
			g.groupIndexByKey[key] = at
		}
	}
	if at == len(g.groups) {
		if at == g.maxGroups {
			return &window.InputError{
				Field: "group_by", Reason: window.ReasonTooMany, Limit: fmt.Sprint(g.maxGroups),
				Message: fmt.Sprintf("more than %d groups of series were live: narrow the selector, group by fewer labels, or ask for a shorter span", g.maxGroups),
			}
		}
		g.groups = appendWithDoubledCapacity(g.groups, LiveGroup{Labels: g.labelSets[set], Node: id})
	}
	for _, s := range spans {
		g.groups[at].Spans = addSpan(g.groups[at].Spans, s)
	}
	return nil
}

// partitionByLabels assigns a class number to each metric, such that metrics of one class have the
// same values of the given labels. classes is parallel to l.metrics, and its numbers are below
// count. Only one metric per class then needs its labels parsed.
func (l *familyLister) partitionByLabels(labels []string) (classes []uint32, count uint32) {
	classes = make([]uint32, len(l.metrics))
	if !l.hasLabelIndex {
		for p := range classes {
			classes[p] = uint32(p)
		}
		return classes, uint32(len(classes))
	}
	count = 1
	for _, label := range labels {
		// Each label value moves its metrics into new classes. successor[c] is the new class for
		// the metrics of class c that have the current value. An entry below the variable first is
		// left over from an earlier value.
		successor := make([]uint32, count)
		l.db.mu.RLock()
		if index := l.family.labelIndexes[label]; index != nil {
			for _, positions := range index.postings {
				first := count
				for _, p := range positions {
					if !l.meetsLabelConditions(int(p)) {
						continue
					}
					next := &successor[classes[p]]
					if *next < first {
						*next, count = count, count+1
					}
					classes[p] = *next
				}
			}
		}
		l.db.mu.RUnlock()
	}
	return classes, count
}

// eachSeriesBeforeLiveness calls fn for each selected series that was live before ClusterFormat2
// was enabled. There are no liveness rows for that time, so a series counts as live from its first
// to its last bucket.
func (l *listingEvaluator) eachSeriesBeforeLiveness(metrics []*metric, fn func(m *metric, node uint32, spans []window.Span) error) error {
	within := l.retainedLivenessSpan()
	switch since := l.visibleState.livenessEnabledAt; {
	case since != 0:
		within.To = min(within.To, since)
	case l.cluster.Format >= ClusterFormat2:
		return nil
	}
	if within.Empty() {
		return nil
	}
	for _, m := range metrics {
		counters, err := l.countersOf(m)
		if err != nil {
			return err
		}
		for node, c := range counters {
			spans := addSpan(nil, c.Span(l.cluster.Tiers.Base()).Intersect(within))
			if spans = l.subtractQuarantinedTime(l.quarantineRulesOf(m), node, spans); len(spans) == 0 {
				continue
			}
			if err := fn(m, node, spans); err != nil {
				return err
			}
		}
	}
	return nil
}
