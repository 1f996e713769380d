package storage

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/internal/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// LiveGroup is a group of series that share the values of some labels, with the spans in which any
// of them was live.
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

// LiveGroups groups the selected series that were live in f.Span by the labels in groupBy, and by
// node if byNode is set. The groups are in no particular order, and an unknown metric name gives no
// groups. More than 524,288 groups give a *window.InputError.
//
// A series is live in each bucket in which it had a value, had a liveness report, or ended. It is
// also live for 30 s after a report, and during gaps of up to 150 s. For the time before
// ClusterFormat2 was enabled, it is live from its first to its last value.
//
// A quarantined series is not live, because its values are hidden rather than absent. A delete of
// all time also deletes the series' liveness. After a delete of a shorter span, the series is still
// live there, without values.
func (db *DB) LiveGroups(ctx context.Context, f Filter, groupBy []string, byNode bool) ([]LiveGroup, error) {
	g := liveSeriesGrouper{groupBy: groupBy, byNode: byNode, maxGroups: db.queryLimits.maxLiveSeriesGroups, labelSetIndexByValues: make(map[string]uint32), groupIndexByLabelsAndNode: make(map[uint64]int)}
	if err := db.eachFamily(ctx, f, g.addFamily); err != nil {
		return nil, err
	}
	return g.groups, nil
}

// liveSeriesGrouper collects the result of LiveGroups.
type liveSeriesGrouper struct {
	groupBy   []string
	byNode    bool
	maxGroups int

	labelSets             [][]window.Label  // distinct combinations of values of the groupBy labels
	labelSetIndexByValues map[string]uint32 // maps labelValuesKey(labels) to an index in labelSets
	// groups found so far: one per element of labelSets, or one per label set and node if byNode is
	// set
	groups                    []LiveGroup
	groupIndexByLabelsAndNode map[uint64]int // used if byNode is set; the key is label set index << 32 | node number
}

func (g *liveSeriesGrouper) addFamily(l *familyLister) error {
	metrics := l.matchingInFamily()
	l.applyNodeFilter()
	classes, count := l.partitionByLabels(g.groupBy)
	// labelSets caches, for each class of metrics, the index of its labels in g.labelSets. It
	// stores the index plus 1, so that 0 means not looked up yet.
	labelSets := make([]uint32, count)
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
	return l.eachSeriesBeforeFormat2(metrics, add)
}

// labelSetIndexOf returns the index in g.labelSets of the metric's values of the groupBy labels. It
// appends a new combination of values.
func (g *liveSeriesGrouper) labelSetIndexOf(m *metric) uint32 {
	labels := m.nameWithLabels().Group(g.groupBy)
	key := labelValuesKey(labels)
	set, ok := g.labelSetIndexByValues[key]
	if !ok {
		set = uint32(len(g.labelSets))
		g.labelSetIndexByValues[key], g.labelSets = set, appendDoubling(g.labelSets, labels)
	}
	return set
}

// add merges the live spans of one series into the result group for its labels and node.
func (g *liveSeriesGrouper) add(l *listingEvaluator, set, node uint32, spans []window.Span) error {
	at, id := int(set), window.AllNodes
	if g.byNode {
		key, ok := uint64(set)<<32|uint64(node), false
		if at, ok = g.groupIndexByLabelsAndNode[key]; !ok {
			at, id = len(g.groups), l.nodes.ID(node)
			g.groupIndexByLabelsAndNode[key] = at
		}
	}
	if at == len(g.groups) {
		if at == g.maxGroups {
			return &window.InputError{
				Field: "group_by", Reason: window.ReasonTooMany, Limit: fmt.Sprint(g.maxGroups),
				Message: fmt.Sprintf("more than %d groups of series were live: narrow the selector, group by fewer labels, or ask for a shorter span", g.maxGroups),
			}
		}
		g.groups = appendDoubling(g.groups, LiveGroup{Labels: g.labelSets[set], Node: id})
	}
	for _, s := range spans {
		g.groups[at].Spans = spanset.Add(g.groups[at].Spans, s)
	}
	return nil
}

// partitionByLabels sorts the metrics into classes that share their values of the given labels. The
// caller then needs to parse the labels of only one metric per class. classes[i] is the class of
// l.metrics[i], and all class numbers are less than the second result.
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
		// Split each class by this label, one label value at a time. Metrics with the current value
		// move from class c to class successor[c]. An entry less than the variable first is left
		// over from an earlier value.
		successor := make([]uint32, count)
		for _, posting := range l.catalogue.valuePostings(l.familySnapshot, label) {
			first := count
			for _, p := range posting.metricIndexes {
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
	return classes, count
}

// eachSeriesBeforeFormat2 calls fn for each selected series that was live before ClusterFormat2 was
// enabled. There are no liveness rows for that time, so a series counts as live from its first to
// its last bucket.
func (l *listingEvaluator) eachSeriesBeforeFormat2(metrics []*metric, fn func(m *metric, node uint32, spans []window.Span) error) error {
	within := l.retainedLivenessSpan()
	switch since := l.snapshotState.livenessEnabledAt; {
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
			spans := spanset.Add(nil, c.Span(l.cluster.Tiers.Base()).Intersect(within))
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
