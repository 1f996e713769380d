package storage

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A listing includes a series that was live in the listed span, even if it had no values there.
// Liveness rows cost more to read than value counters. Listings therefore call the functions in
// this file only for candidates without values.

// liveScanBatchSize is how many metrics anyMetricLive checks in one scan of the liveness rows. A
// larger value seeks less often, but does more needless work before the first match.
const liveScanBatchSize = 32

// anyMetricLive reports whether any metric of a list has a selected series that was live in the
// filter's span. The list has n elements, and position(i) gives element i as an index into
// l.metrics. These indexes must ascend.
func (l *familyLister) anyMetricLive(n int, position func(int) int) (bool, error) {
	l.applyNodeFilter()
	var buf [liveScanBatchSize]*metric
	for i := n - 1; i >= 0; {
		batch := buf[:0]
		for ; i >= 0 && len(batch) < liveScanBatchSize; i-- {
			if p := position(i); l.isSelectedAndVisible(p) {
				batch = append(batch, l.metrics[p])
			}
		}
		slices.Reverse(batch)
		err := l.eachLiveSeries(batch, func(*metric, uint32, []window.Span) error { return errFound })
		if errors.Is(err, errFound) {
			return true, nil
		}
		if err != nil {
			return false, err
		}
	}
	return false, nil
}

// appendLiveIDs appends the IDs of the candidate nodes that were live in a matching metric, and
// removes these nodes from the candidates.
func (l *familyLister) appendLiveIDs(ids []string) ([]string, error) {
	l.applyNodeFilter()
	if l.candidateNodes().Count == 0 {
		return ids, nil
	}
	err := l.eachLiveSeries(l.matchingInFamily(), func(_ *metric, node uint32, _ []window.Span) error {
		ids = append(ids, l.nodes.ID(node))
		l.candidateNodeSet.Remove(node)
		return nil
	})
	return ids, err
}

// appendLiveNodes appends the candidate nodes that were live in a metric and are not in nodes yet.
func (l *listingEvaluator) appendLiveNodes(nodes []uint32, m *metric) ([]uint32, error) {
	// Exclude the nodes that are already in the list from the candidates while scanning. For most
	// metrics no candidate remains, so no liveness row is read.
	known := len(nodes)
	for _, n := range nodes {
		l.candidateNodeSet.Remove(n)
	}
	err := l.eachLiveSeries([]*metric{m}, func(_ *metric, node uint32, _ []window.Span) error {
		nodes = append(nodes, node)
		return nil
	})
	for _, n := range nodes[:known] {
		l.candidateNodeSet.Add(n)
	}
	return nodes, err
}

// applyNodeFilter removes the candidate nodes that filter.Node rejects, so that their liveness rows
// are not read. It tests only nodes that may have a metric of this name.
func (l *familyLister) applyNodeFilter() {
	if l.filter.Node == nil || l.nodeFilterApplied {
		return
	}
	l.nodeFilterApplied = true
	candidates := l.candidateNodes()
	for _, group := range l.catalogue.livenessGroups(l.family, candidates) {
		for slot := range rows.SetBits(candidates.Word(group)) {
			l.acceptsNode(group*rows.GroupSize + uint32(slot))
		}
	}
}

// A listing must find live series without reading the liveness rows of unrelated metrics or
// replaced nodes. So it first picks candidate rows from the in-memory catalogue, by the time bounds
// and node sets of the metrics and the time bounds of the nodes. These never shrink, so no row of
// the snapshot is missed. Reading the candidate rows then gives the exact result.

// retainedLivenessSpan returns the part of the filter's span for which liveness rows are retained.
func (l *listingEvaluator) retainedLivenessSpan() window.Span {
	return window.Span{From: max(l.filter.Span.From, l.snapshotState.oldestRetainedTime(nodeRows)), To: l.filter.Span.To}
}

// livenessEventIndex finds the unflushed liveness events of a metric. It chains each metric's
// events into a linked list, in log order. Events are numbered from 1, through the frozen head and
// then the current head. The number 0 ends a list.
type livenessEventIndex struct {
	logs               [2]livenessLog
	firstEventByMetric []uint32 // indexed by metric number
	nextEventOfMetric  []uint32 // next event of the same metric, indexed by event number
}

func newLivenessEventIndex(v *view) *livenessEventIndex {
	x := &livenessEventIndex{logs: [2]livenessLog{v.heads[0].liveness, v.heads[1].liveness}}
	n := uint32(len(x.logs[0].events) + len(x.logs[1].events))
	if n == 0 {
		return x
	}
	x.firstEventByMetric, x.nextEventOfMetric = make([]uint32, len(v.metrics)), make([]uint32, n+1)
	for _, log := range slices.Backward(x.logs[:]) {
		for i := len(log.events) - 1; i >= 0; i, n = i-1, n-1 {
			first := &x.firstEventByMetric[log.events[i].key.Metric]
			x.nextEventOfMetric[n], *first = *first, n
		}
	}
	return x
}

// firstEventOf returns the number of the first event of a metric.
func (x *livenessEventIndex) firstEventOf(m *metric) uint32 {
	if int(m.number) >= len(x.firstEventByMetric) {
		return 0
	}
	return x.firstEventByMetric[m.number]
}

// event returns the liveness event with number n, and the list that the event's logTimeIndex points
// into.
func (x *livenessEventIndex) event(n uint32) (*livenessEvent, []livenessLogTime) {
	log, i := &x.logs[0], int(n-1)
	if i >= len(log.events) {
		log, i = &x.logs[1], i-len(log.events)
	}
	return &log.events[i], log.logTimes
}

// nodeGroupScanPlan lists the rows and events that a liveness scan reads for one group of 64 nodes.
type nodeGroupScanPlan struct {
	metricNumbers []uint32 // numbers of the metrics whose rows are read, ascending
	eventNumbers  []uint32 // unflushed liveness events to apply, sorted by metric and then in log order
}

// livenessScanPlan lists the liveness rows and events to read, keyed by node number / 64. The zero
// value is empty.
type livenessScanPlan map[uint32]*nodeGroupScanPlan

// add plans to read the row of a metric. Metrics must be added in ascending order.
func (p *livenessScanPlan) add(group, metric uint32) {
	if *p == nil {
		*p = make(livenessScanPlan)
	}
	g := (*p)[group]
	if g == nil {
		g = new(nodeGroupScanPlan)
		(*p)[group] = g
	}
	if n := len(g.metricNumbers); n == 0 || g.metricNumbers[n-1] != metric {
		g.metricNumbers = appendDoubling(g.metricNumbers, metric)
	}
}

// planLivenessRows chooses the liveness rows to read for the given metrics. It includes each row
// that may have a live series of a candidate node.
func (l *listingEvaluator) planLivenessRows(metrics []*metric) (plan livenessScanPlan) {
	candidates := l.candidateNodes()
	for chunk := range slices.Chunk(metrics, contextCheckInterval) {
		l.catalogue.findLivenessRows(chunk, l.retainedLivenessSpan(), candidates, &l.candidateNodeGroups, plan.add)
	}
	return plan
}

// planHeadEvents adds to a plan the unflushed liveness events that concern candidate nodes.
func (l *listingEvaluator) planHeadEvents(plan livenessScanPlan, metrics []*metric) {
	if l.livenessEvents == nil {
		l.livenessEvents = newLivenessEventIndex(l.view)
	}
	var g *nodeGroupScanPlan
	var slots uint64
	group := ^uint32(0)
	for _, m := range metrics {
		for n := l.livenessEvents.firstEventOf(m); n != 0; n = l.livenessEvents.nextEventOfMetric[n] {
			e, _ := l.livenessEvents.event(n)
			if e.key.Group != group {
				group = e.key.Group
				g, slots = plan[group], l.candidateNodeSet.Word(group)
			}
			if g != nil && (e.deletesSeries || slots&(1<<e.nodeIndexInGroup) != 0) {
				g.eventNumbers = appendDoubling(g.eventNumbers, n)
			}
		}
	}
}

// eachLiveSeries calls fn for each series that was live in the filter's span. It considers only the
// given metrics and the candidate nodes, and quarantined time does not count as live. The metrics
// must share a name and be sorted by number.
//
// fn receives the series' live spans, ascending and clipped to the filter's span. They are valid
// until fn returns. fn may remove nodes from the candidates.
func (l *listingEvaluator) eachLiveSeries(metrics []*metric, fn func(m *metric, node uint32, spans []window.Span) error) error {
	plan := l.planLivenessRows(metrics)
	if len(plan) == 0 {
		return nil
	}
	l.planHeadEvents(plan, metrics)
	within, base := l.retainedLivenessSpan(), l.cluster.Tiers.Base()
	var spans []window.Span
	visit := func(k rows.LivenessKey, row *rows.LivenessRow) error {
		m := l.metrics[k.Metric]
		rules := l.quarantineRulesOf(m)
		for slot := range rows.SetBits(row.Present & l.candidateNodeSet.Word(k.Group)) {
			spans = spans[:0]
			for i, s := range row.Series[slot].Spans {
				live := liveTimeOfSpan(s, base)
				if since := l.filter.PendingSince; since != 0 && s.Last >= since && s.Signal != rows.SignalEnd && i == len(row.Series[slot].Spans)-1 {
					live.To = s.Last + int64(base) + maxLiveGapSeconds
				}
				spans = spanset.Add(spans, live.Intersect(within))
			}
			node := k.Group*rows.GroupSize + uint32(slot)
			if len(spans) == 0 || !l.acceptsNode(node) {
				continue
			}
			if live := l.subtractQuarantinedTime(rules, node, spans); len(live) > 0 {
				if err := fn(m, node, live); err != nil {
					return err
				}
			}
		}
		return l.countRow()
	}
	for _, group := range slices.Sorted(maps.Keys(plan)) {
		if err := l.scanNodeGroup(group, plan[group], visit); err != nil {
			return err
		}
	}
	return nil
}

// scanNodeGroup reads the planned liveness rows of a group of 64 nodes. It applies the unflushed
// events to each row, and passes the row to visit. The row may still contain expired spans, and is
// accurate only for the candidate nodes.
func (l *listingEvaluator) scanNodeGroup(group uint32, plan *nodeGroupScanPlan, visit func(rows.LivenessKey, *rows.LivenessRow) error) error {
	if l.livenessUpdater == nil {
		l.livenessUpdater = &livenessRowUpdater{baseWidth: l.cluster.Tiers.Base()}
	}
	cursor, err := l.livenessCursor()
	if err != nil {
		return err
	}
	events := plan.eventNumbers
	return seekLivenessRows(cursor, group, plan.metricNumbers, func(k rows.LivenessKey, key, value []byte) error {
		if err := l.livenessUpdater.loadRow(key, value); err != nil {
			return err
		}
		for ; len(events) > 0; events = events[1:] {
			e, clocks := l.livenessEvents.event(events[0])
			if e.key.Metric > k.Metric {
				break
			}
			if e.key == k {
				l.livenessUpdater.applyEvent(e, clocks)
			}
		}
		if l.livenessUpdater.Present == 0 {
			return nil
		}
		return visit(k, &l.livenessUpdater.LivenessRow)
	})
}

// quarantineRulesOf returns the active quarantine rules of a metric, in log order.
func (l *listingEvaluator) quarantineRulesOf(m *metric) []compiledRule {
	if l.quarantineRuleIndex == nil {
		l.quarantineRuleIndex = l.snapshotState.quarantineRules.compile(l.cluster.Format)
	}
	if w := l.quarantineRuleIndex.rulesFor(m.name); w != nil {
		return w.rules
	}
	return nil
}

// subtractQuarantinedTime returns spans without the time in which the node is quarantined. It does
// not modify spans, and returns spans itself if no rule matches the node.
func (l *listingEvaluator) subtractQuarantinedTime(rules []compiledRule, node uint32, spans []window.Span) []window.Span {
	live := spans
	for i := range rules {
		r := &rules[i]
		if !r.nodeMatcher.Match(l.nodes.ID(node)) {
			continue
		}
		next := spanset.Subtract(live, spanset.Set{r.span})
		if r.isRelease {
			for _, s := range spans {
				next = spanset.Add(next, s.Intersect(r.span))
			}
		}
		live = next
	}
	return live
}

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
	partition := l.partitionByLabels(metrics, g.groupBy)
	// labelSets caches, for each class of metrics, the index of its labels in g.labelSets. It
	// stores the index plus 1, so that 0 means not looked up yet.
	labelSets := make([]uint32, partition.Count)
	add := func(m *metric, node uint32, spans []window.Span) error {
		at, _ := slices.BinarySearchFunc(metrics, m, compareMetricNumbers)
		set := &labelSets[partition.Classes[at]]
		if *set == 0 {
			*set = g.labelSetIndexOf(m) + 1
		}
		return g.add(l.listingEvaluator, *set-1, node, spans)
	}
	rest := metrics
	if !g.byNode && l.filter.PendingSince == 0 {
		// A few metrics usually show that their group was live throughout. The rows of the others need not be read.
		bounds, within := l.catalogue.liveSpans(metrics), l.retainedLivenessSpan()
		outermost := findOutermostSpans(partition, bounds, within)
		if err := l.eachLiveSeries(metricsAt(metrics, outermost), add); err != nil {
			return err
		}
		rest = nil
		for i, m := range metrics {
			set, bound := labelSets[partition.Classes[i]], bounds[i].Intersect(within)
			covers := func(s window.Span) bool { return s.From <= bound.From && bound.To <= s.To }
			if (set == 0 || !slices.ContainsFunc(g.groups[set-1].Spans, covers)) && !outermost.Has(uint32(i)) {
				rest = append(rest, m)
			}
		}
	}
	if err := l.eachLiveSeries(rest, add); err != nil {
		return err
	}
	return l.eachSeriesBeforeFormat2(metrics, add)
}

// findOutermostSpans returns the positions of the spans that begin first and end last in each class. It
// considers only the time within a span.
func findOutermostSpans(p index.Partition, spans []window.Span, within window.Span) *rows.NodeSet {
	classes := make([]struct {
		window.Span
		first, last uint32
	}, p.Count)
	for i, s := range spans {
		c := &classes[p.Classes[i]]
		if s = s.Intersect(within); s.Empty() {
			continue
		}
		c.Span = spanset.Enclosing(c.Span, s)
		if s.From == c.From {
			c.first = uint32(i)
		}
		if s.To == c.To {
			c.last = uint32(i)
		}
	}
	positions := new(rows.NodeSet)
	for _, c := range classes {
		positions.Add(c.first)
		positions.Add(c.last)
	}
	return positions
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
	return l.needEntries(len(g.groups))
}

// partitionByLabels sorts ascending metrics into classes that share their values of the given labels. The
// caller then needs to parse the labels of only one metric per class.
func (l *familyLister) partitionByLabels(metrics []*metric, labels []string) index.Partition {
	partition := index.NewPartition(len(metrics))
	if len(labels) == 0 {
		return partition
	}
	subset := index.NewSubset(lists.Map(metrics, func(m *metric) uint32 { return m.indexInFamily }))
	for _, label := range labels {
		all := lists.Map(l.valuePostings(label), func(p posting) []uint32 { return p.metricIndexes })
		partition = partition.Split(subset.Restrict(all))
	}
	return partition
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
		valueSpans, err := l.valueSpansOf(m)
		if err != nil {
			return err
		}
		for node, s := range valueSpans {
			spans := spanset.Add(nil, s.Intersect(within))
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
