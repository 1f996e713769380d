package storage

import (
	"cmp"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Most listings return a few strings, such as label values, about many metrics. Reading
// the counters of every metric would be too slow. So the in-memory catalogue supplies candidate
// metrics, newest first, and the snapshot confirms them. The catalogue has every metric of the
// snapshot, but also deleted, expired and newer ones.
//
// For example, a label value is listed as soon as one metric that carries it has data in the
// snapshot. Failing that, it is listed if such a metric was live; see list_live.go.

// Filter selects the metrics and nodes of a listing. The zero Filter selects everything that has
// unexpired values or live spans. Metrics that the context hides are never listed.
type Filter struct {
	// Names are the names of the metrics, without labels. Nil selects all.
	Names []string
	// Labels are conditions that a metric must all meet.
	Labels []LabelCondition
	// Node selects nodes by id, and with them the metrics that have such a node. Nil
	// selects all.
	Node func(id string) bool
	// Span restricts the listing in time. It must be absolute, and the zero Span means all time. A
	// metric or node is listed if its time range, from first to last bucket, overlaps Span. It is
	// also listed if one of its series was live in Span; see LiveGroups.
	Span window.Span
	// PendingSince, if not 0, extends the liveness of series whose next data may still be on its
	// way. It applies to series that have not ended and have a value or liveness report from this
	// time on. They count as live for a further 150 s. Span must not begin after PendingSince.
	PendingSince int64
}

// appendIDsWithValues appends the IDs of the candidate nodes that have values of a matching metric,
// until ids has limit elements. It removes these nodes from the candidates.
func (l *familyLister) appendIDsWithValues(ids []string, limit int) ([]string, error) {
	for p := len(l.metrics) - 1; p >= 0 && len(ids) < limit && l.candidateNodes().Count > 0; p-- {
		if !l.isSelectedAndVisible(p) {
			continue
		}
		nodes, err := l.nodesWithValues(l.metrics[p])
		if err := cmp.Or(err, l.needEntries(len(ids)+len(nodes))); err != nil {
			return nil, err
		}
		for _, n := range nodes[:min(len(nodes), limit-len(ids))] {
			ids = append(ids, l.nodes.ID(n))
			l.candidateNodeSet.Remove(n) // each node is listed only once
		}
	}
	return ids, nil
}

// listingEvaluator evaluates a filter on one snapshot.
type listingEvaluator struct {
	*scanner
	filter           Filter
	metricVisibility metricVisibility

	candidateNodeSet     *rows.NodeSet // nodes that may still be listed; nil until candidateNodes is called
	candidateNodeGroups  rows.NodeSet  // node number / 64 of every initial candidate node
	nodesCheckedByFilter rows.NodeSet  // nodes that have already been passed to the filter.Node predicate
	nodeBuf              []uint32      // reusable buffer of node numbers

	// The following fields are scratch state of eachLiveSeries, created on first use.
	livenessEvents      *livenessEventIndex
	livenessUpdater     *livenessRowUpdater
	quarantineRuleIndex *quarantineRuleIndex
}

// needEntries declares the memory for a listing of n entries.
func (l *listingEvaluator) needEntries(n int) error {
	return l.memory.Need(querymem.List, n, listedStringBytes)
}

// timeFilter accepts the ranges of buckets that overlap the filter's span and have not all expired.
// fleet chooses the retention of fleet rows instead of node rows.
func (l *listingEvaluator) timeFilter(kind rowKind) timeFilter {
	from := max(l.filter.Span.From, window.MinTime) - int64(l.cluster.Tiers.Base()) + 1
	return timeFilter{firstBefore: l.filter.Span.To, lastFrom: max(from, l.snapshotState.oldestRetainedTime(kind))}
}

// hasValuesMatchingFilter reports whether the counters of a metric show values in the filter's
// span, from a node that filter.Node accepts.
func (l *listingEvaluator) hasValuesMatchingFilter(m *metric) (bool, error) {
	if l.filter.Node != nil {
		nodes, err := l.nodesWithValues(m)
		return len(nodes) > 0, err
	}
	row, err := l.storedMetricRow(m)
	if err != nil {
		return false, err
	}
	c := row.Counters
	// If the stored rows already match, skip the head: more data cannot undo a match.
	if c.Count == 0 || !l.timeFilter(fleetRows).accepts(c.First, c.Last) {
		for _, bucket := range l.headBuckets(m.number) {
			c.Add(1, bucket.start, true)
		}
	}
	return c.Count > 0 && l.timeFilter(fleetRows).accepts(c.First, c.Last), l.countRow()
}

// candidateNodes returns the nodes that may still be listed. Initially these are the nodes whose
// time bounds overlap the filter's span. A node is removed once it is listed or turns out not to
// match.
func (l *listingEvaluator) candidateNodes() *rows.NodeSet {
	if l.candidateNodeSet != nil {
		return l.candidateNodeSet
	}
	l.candidateNodeSet = l.catalogue.activeNodes(l.nodes.Len(), l.timeFilter(nodeRows), l.cluster.Tiers)
	for group := range l.candidateNodeSet.Words() {
		l.candidateNodeGroups.Add(group)
	}
	return l.candidateNodeSet
}

// acceptsNode reports whether a node is still a candidate and filter.Node accepts it. filter.Node
// is evaluated only once for each node.
func (l *listingEvaluator) acceptsNode(node uint32) bool {
	if !l.candidateNodeSet.Has(node) {
		return false
	}
	if l.filter.Node != nil && l.nodesCheckedByFilter.Add(node) && !l.filter.Node(l.nodes.ID(node)) {
		l.candidateNodeSet.Remove(node)
		return false
	}
	return true
}

// activeNodesOf returns the candidate nodes that had values of a metric, or were live in it, during
// the filter's span. The slice is unsorted, and valid until the next call.
func (l *listingEvaluator) activeNodesOf(m *metric) ([]uint32, error) {
	nodes, err := l.nodesWithValues(m)
	if err != nil {
		return nil, err
	}
	return l.appendLiveNodes(nodes, m)
}

// nodesWithValues returns the candidate nodes whose time range in a metric overlaps the filter's
// span. The range runs from the node's first to its last value. The slice is unsorted, and valid
// until the next call.
func (l *listingEvaluator) nodesWithValues(m *metric) ([]uint32, error) {
	spans, err := l.valueSpansOf(m)
	nodes := l.nodeBuf[:0]
	for node, s := range spans {
		if l.timeFilter(nodeRows).accepts(s.From, s.To-int64(l.cluster.Tiers.Base())) {
			nodes = append(nodes, node)
		}
	}
	return nodes, err
}

// valueSpansOf returns the time from the first to the last value of each candidate node in a metric.
// It may omit nodes without values in the filter's span.
func (l *listingEvaluator) valueSpansOf(m *metric) (map[uint32]window.Span, error) {
	nodes, incomplete := l.catalogue.appendNodesOf(l.nodeBuf[:0], m, l.timeFilter(fleetRows), l.candidateNodes())
	l.nodeBuf = nodes
	nodes = slices.DeleteFunc(nodes, func(n uint32) bool { return !l.acceptsNode(n) })
	if err := l.countRow(); err != nil || !incomplete && len(nodes) == 0 {
		return nil, err
	}
	slices.Sort(nodes)
	spans := make(map[uint32]window.Span, len(nodes))
	err := l.eachValueSpan(l.ctx, m, nodes, incomplete, func(node uint32, s window.Span) {
		if l.acceptsNode(node) {
			spans[node] = spanset.Enclosing(spans[node], s)
		}
	})
	return spans, err
}

// matchingMetrics returns, sorted by text, the visible metrics that have the names and
// labels of the filter.
func (l *listingEvaluator) matchingMetrics() ([]*metric, error) {
	var metrics []*metric
	err := l.eachFamily(func(f *familyLister) error {
		metrics = append(metrics, f.matchingInFamily()...)
		return nil
	})
	slices.SortFunc(metrics, compareMetricTexts)
	return metrics, err
}

// familyLister evaluates a listing for the metrics of one name.
type familyLister struct {
	*listingEvaluator
	familySnapshot // includes every metric of the view

	// labelMatches holds the positions of the metrics that meet the label conditions. It may lack those that
	// neither had values nor were live in the filter's span.
	labelMatches *rows.NodeSet
	// matchCache caches the results of hasValuesMatchingFilter, keyed by index in metrics.
	matchCache map[int]bool
	// nodeFilterApplied is true once applyNodeFilter has run.
	nodeFilterApplied bool
}

// eachFamily calls fn, in no order, for each metric name that the filter selects.
func (l *listingEvaluator) eachFamily(fn func(*familyLister) error) error {
	names := slices.Clone(l.filter.Names) // keeps nil and empty apart
	slices.Sort(names)
	for _, family := range l.catalogue.families(slices.Compact(names)) {
		f := familyLister{listingEvaluator: l, familySnapshot: family}
		if err := l.countRow(); err != nil {
			return err
		}
		if l.metricVisibility.dependsOnlyOnMetricName && !l.metricVisibility.includes(f.metrics[0]) {
			continue
		}
		if some, err := f.computeLabelMatches(); err != nil {
			return err
		} else if !some {
			continue
		}
		if err := fn(&f); err != nil {
			return err
		}
	}
	return nil
}

// computeLabelMatches sets l.labelMatches, and reports whether any metric meets the label
// conditions.
func (l *familyLister) computeLabelMatches() (some bool, err error) {
	conditions := l.filter.Labels
	if !l.hasLabelIndex {
		l.labelMatches = new(rows.NodeSet)
		for p, m := range l.metrics {
			if len(conditions) == 0 || meetsAllConditions(m.nameWithLabels(), conditions) {
				l.labelMatches.Add(uint32(p))
			}
		}
		return l.labelMatches.Count > 0, nil
	}
	filters, err := l.catalogue.buildLabelFilters(l.ctx, l.family, conditions)
	if err != nil {
		return false, err
	}
	times := timeFilter{firstBefore: l.filter.Span.To, lastFrom: max(l.filter.Span.From, window.MinTime) - int64(l.cluster.Tiers.Base())}
	l.labelMatches = l.catalogue.matchingMetricIndexes(l.family, len(l.metrics), filters, times)
	return l.labelMatches.Count > 0, nil
}

// meetsLabelConditions reports whether the metric at a position meets the label conditions.
func (l *familyLister) meetsLabelConditions(p int) bool {
	return l.labelMatches.Has(uint32(p))
}

// isSelectedAndVisible reports whether the metric at a position meets the label conditions and is
// visible.
func (l *familyLister) isSelectedAndVisible(p int) bool {
	return l.meetsLabelConditions(p) && (l.metricVisibility.dependsOnlyOnMetricName || l.metricVisibility.includes(l.metrics[p]))
}

// matchingInFamily returns the metrics that meet the label conditions and are visible, sorted by
// number.
func (l *familyLister) matchingInFamily() []*metric {
	metrics := metricsAt(l.metrics, l.labelMatches)
	if l.metricVisibility.dependsOnlyOnMetricName {
		return metrics
	}
	return slices.DeleteFunc(metrics, func(m *metric) bool { return !l.metricVisibility.includes(m) })
}

func (l *familyLister) valuePostings(label string) []posting {
	return l.catalogue.valuePostings(l.familySnapshot, label, l.labelMatches)
}

// collectLabelNamesOrValues adds label names or values to the found set. It adds the key of each
// posting that has a metric which the filter selects.
func (l *familyLister) collectLabelNamesOrValues(postings []posting, found map[string]bool) error {
	if err := l.needEntries(len(found) + len(postings)); err != nil {
		return err
	}
	for _, p := range postings {
		if found[p.key] {
			continue
		}
		ok, err := l.anyMetricSelected(len(p.metricIndexes), func(i int) int { return int(p.metricIndexes[i]) })
		if err != nil {
			return err
		}
		if ok {
			found[p.key] = true
		}
	}
	return nil
}

// anyMetricSelected reports whether the filter selects any metric of a list. The list has n
// elements, and position(i) gives element i as an index into l.metrics. These indexes must ascend.
func (l *familyLister) anyMetricSelected(n int, position func(int) int) (bool, error) {
	metricAt := func(i int) *metric {
		if p := position(i); l.meetsLabelConditions(p) {
			return l.metrics[p]
		}
		return nil
	}
	last := int(l.labelMatches.Floor(int64(len(l.metrics))))
	n = sort.Search(n, func(i int) bool { return position(i) > last })
	mayBeLive := false
	for i := n; i > 0; {
		var live bool
		i, live = l.catalogue.findLastMetric(i, metricAt, l.timeFilter(fleetRows), l.retainedLivenessSpan())
		mayBeLive = mayBeLive || live
		if i < 0 || !l.isSelectedAndVisible(position(i)) {
			continue
		}
		p := position(i)
		ok, known := l.matchCache[p]
		if !known {
			var err error
			if ok, err = l.hasValuesMatchingFilter(l.metrics[p]); err != nil {
				return false, err
			}
			if l.matchCache == nil {
				l.matchCache = make(map[int]bool)
			}
			l.matchCache[p] = ok
		}
		if ok {
			return true, nil
		}
	}
	if !mayBeLive {
		return false, nil
	}
	return l.anyMetricLive(n, position)
}
