package storage

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/window"
)

// LiveGroup lists the spans in which any series of a group was live.
type LiveGroup struct {
	// Labels is the result of window.Metric.Group. Groups that differ only in Node share the slice.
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
	g := liveGrouper{groupBy: groupBy, byNode: byNode, limit: db.limits.liveGroups, byValues: make(map[string]uint32), byKey: make(map[uint64]int)}
	if err := db.eachFamily(ctx, f, g.addFamily); err != nil {
		return nil, err
	}
	return g.groups, nil
}

// liveGrouper collects the result of LiveGroups.
type liveGrouper struct {
	groupBy []string
	byNode  bool
	limit   int

	labelSets [][]window.Label  // the distinct labels of the groups
	byValues  map[string]uint32 // maps labelValuesKey(labels) to an index in labelSets
	groups    []LiveGroup       // parallel to labelSets unless byNode
	byKey     map[uint64]int    // if byNode: maps (label set, node) to an index in groups
}

func (g *liveGrouper) addFamily(l *familyLister) error {
	metrics := l.matchingInFamily()
	l.applyNodeFilter()
	classes, count := l.classify(g.groupBy)
	labelSets := make([]uint32, count) // per class, its index in g.labelSets plus 1
	add := func(m *metric, node uint32, spans []window.Span) error {
		set := &labelSets[classes[m.position]]
		if *set == 0 {
			*set = g.labelSetOf(m) + 1
		}
		return g.add(l.lister, *set-1, node, spans)
	}
	if err := l.eachLiveSeries(metrics, add); err != nil {
		return err
	}
	return l.eachEarlySeries(metrics, add)
}

// labelSetOf returns the position of the labels of a metric's group in g.labelSets.
func (g *liveGrouper) labelSetOf(m *metric) uint32 {
	labels := m.text().Group(g.groupBy)
	key := labelValuesKey(labels)
	set, ok := g.byValues[key]
	if !ok {
		set = uint32(len(g.labelSets))
		g.byValues[key], g.labelSets = set, appendDoubling(g.labelSets, labels)
	}
	return set
}

// add adds the spans of a series to its group.
func (g *liveGrouper) add(l *lister, set, node uint32, spans []window.Span) error {
	at, id := int(set), window.AllNodes
	if g.byNode {
		key, ok := uint64(set)<<32|uint64(node), false
		if at, ok = g.byKey[key]; !ok {
			at, id = len(g.groups), l.nodes.id(node)
			g.byKey[key] = at
		}
	}
	if at == len(g.groups) {
		if at == g.limit {
			return &window.InputError{
				Field: "group_by", Reason: window.ReasonTooMany, Limit: fmt.Sprint(g.limit),
				Message: fmt.Sprintf("more than %d groups of series were live: narrow the selector, group by fewer labels, or ask for a shorter span", g.limit),
			}
		}
		g.groups = appendDoubling(g.groups, LiveGroup{Labels: g.labelSets[set], Node: id})
	}
	for _, s := range spans {
		g.groups[at].Spans = addSpan(g.groups[at].Spans, s)
	}
	return nil
}

// classify partitions the metrics by their values of the given labels, and returns a class below
// count for each position. Only one metric per class then needs its labels parsed.
func (l *familyLister) classify(labels []string) (classes []uint32, count uint32) {
	classes = make([]uint32, len(l.metrics))
	if !l.indexed {
		for p := range classes {
			classes[p] = uint32(p)
		}
		return classes, uint32(len(classes))
	}
	count = 1
	for _, label := range labels {
		// Each label value splits its metrics off into new classes. successor[c] is the new class
		// for members of c that have the current value; it is stale if it is below first.
		successor := make([]uint32, count)
		l.db.mu.RLock()
		if index := l.family.labels[label]; index != nil {
			for _, positions := range index.postings {
				first := count
				for _, p := range positions {
					if !l.hasPassed(int(p)) {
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

// eachEarlySeries is eachLiveSeries for the time before ClusterFormat2, which has no liveness
// records. It uses the first and last bucket of each series instead.
func (l *lister) eachEarlySeries(metrics []*metric, fn func(m *metric, node uint32, spans []window.Span) error) error {
	within := l.liveSpan()
	switch since := l.visibleState.livenessSince; {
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
			if spans = l.outsideQuarantine(l.rulesOf(m), node, spans); len(spans) == 0 {
				continue
			}
			if err := fn(m, node, spans); err != nil {
				return err
			}
		}
	}
	return nil
}
