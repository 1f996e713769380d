package storage

import (
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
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
// filter's span.
func (l *familyLister) anyMetricLive(positions positionList) (bool, error) {
	for i := positions.length - 1; i >= 0; {
		batch := new(rows.NodeSet)
		for ; i >= 0 && batch.Count < liveScanBatchSize; i-- {
			if p := positions.at(i); l.selected.Has(p) {
				batch.Add(p)
			}
		}

		if err := l.eachLiveSeriesAt(batch, func(*metric, uint32, []window.Span) error { return errFound }); err != nil {
			return wasFound(err)
		}
	}
	return false, nil
}

// appendLiveIDs appends the IDs of the candidate nodes that were live in a matching metric, and
// removes these nodes from the candidates.
func (l *familyLister) appendLiveIDs(ids []string) ([]string, error) {
	err := l.eachLiveSeriesAt(l.selected, func(_ *metric, node uint32, _ []window.Span) error {
		ids = append(ids, l.nodes.ID(node))
		l.candidateNodes.Remove(node)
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
		l.candidateNodes.Remove(n)
	}
	err := l.eachLiveSeries([]*metric{m}, func(_ *metric, node uint32, _ []window.Span) error {
		nodes = append(nodes, node)
		return nil
	})
	for _, n := range nodes[:known] {
		l.candidateNodes.Add(n)
	}
	return nodes, err
}

// retainedLivenessSpan returns the part of the filter's span for which liveness rows are retained.
func (l *listingEvaluator) retainedLivenessSpan() window.Span {
	return window.Span{From: max(l.filter.Span.From, l.snapshotState.oldestRetainedTime(nodeRows)), To: l.filter.Span.To}
}

// visitLiveSeries receives a series and its live spans, ascending and clipped to the filter's span. They
// are valid until it returns. It may remove nodes from the candidates.
type visitLiveSeries func(m *metric, node uint32, spans []window.Span) error

// eachLiveSeriesAt is eachLiveSeries for the metrics at some positions.
func (l *familyLister) eachLiveSeriesAt(positions *rows.NodeSet, fn visitLiveSeries) error {
	if err := l.findCandidateNodes(); err != nil || l.candidateNodes.Count == 0 {
		return err
	}
	return l.livenessScan.eachRowAt(l.sets, positions, l.visitorOfLivenessRows(fn))
}

// eachLiveSeries calls fn for each series that was live in the filter's span. It considers only the
// given metrics and the candidate nodes, and quarantined time does not count as live. The metrics
// must be sorted by number.
func (l *listingEvaluator) eachLiveSeries(metrics []*metric, fn visitLiveSeries) error {
	if err := l.findCandidateNodes(); err != nil {
		return err
	}
	return l.livenessScan.eachRow(metrics, l.visitorOfLivenessRows(fn))
}

func (l *listingEvaluator) visitorOfLivenessRows(fn visitLiveSeries) visitLivenessRow {
	within, base := l.retainedLivenessSpan(), l.cluster.Tiers.Base()
	var spans []window.Span

	return func(m *metric, group uint32, row *rows.LivenessRow) error {
		rules := l.quarantineRulesOf(m)
		for slot := range rows.SetBits(row.Present & l.candidateNodes.Word(group)) {
			spans = spans[:0]
			for i, s := range row.Series[slot].Spans {
				live := liveTimeOfSpan(s, base)
				if since := l.filter.PendingSince; since != 0 && s.Last >= since && s.Signal != rows.SignalEnd && i == len(row.Series[slot].Spans)-1 {
					live.To = s.Last + int64(base) + maxLiveGapSeconds
				}
				spans = spanset.Add(spans, live.Intersect(within))
			}

			node := group*rows.GroupSize + uint32(slot)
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

func (g *LiveGroup) isLiveThroughout(span window.Span) bool {
	i := spanset.Find(g.Spans, span.From, 0)
	return i < len(g.Spans) && g.Spans[i].Intersect(span) == span
}

// liveSeriesGrouper collects the result of LiveGroups.
type liveSeriesGrouper struct {
	groupBy   []string
	byNode    bool
	maxGroups int
	need      func([]window.Label) spanset.Set // nil if all groups are needed at all times
	needed    []neededGroup                    // nil if the possible groups are unknown

	labelSets             [][]window.Label  // distinct combinations of values of the groupBy labels
	labelSetIndexByValues map[string]uint32 // maps evaluate.GroupKey(labels) to an index in labelSets
	// groups found so far: one per element of labelSets, or one per label set and node if byNode is
	// set
	groups                    []LiveGroup
	groupIndexByLabelsAndNode map[uint64]int // used if byNode is set; the key is label set index << 32 | node number

	spanCount, labelBytes int // of all groups
}

func newLiveSeriesGrouper(f Filter, groupBy []string, byNode bool, maxGroups int) liveSeriesGrouper {
	g := liveSeriesGrouper{
		groupBy: groupBy, byNode: byNode, maxGroups: maxGroups,
		labelSetIndexByValues: make(map[string]uint32), groupIndexByLabelsAndNode: make(map[uint64]int),
	}
	if f.PendingSince == 0 { // otherwise a series may be live beyond its recorded bounds
		g.need = f.LiveNeed
	}
	return g
}

// addSelected adds the series that a filter selects.
func (g *liveSeriesGrouper) addSelected(l *listingEvaluator) (err error) {
	if g.need != nil {
		if l.filter.Span, err = g.findNeededGroups(l); err != nil || l.filter.Span.Empty() {
			return err
		}
	}
	l.needsChunk = func(r *familyReader, e archive.Extent) bool { return g.needsChunk(r, e, l.retainedLivenessSpan()) }
	return l.eachFamily(nil, g.addFamily)
}

func (g *liveSeriesGrouper) addFamily(l *familyLister) error {
	positions := l.selected.AppendTo(nil)
	classes, err := groupByLabels(l.sets, positions, g.groupBy)
	if err != nil {
		return err
	}
	p := &liveSetsGrouper{liveSeriesGrouper: g, lister: l, positions: positions, classes: classes, labelSetByClass: make([]uint32, classes.Count)}

	unread := p.neededIndexes()
	if len(unread) == 0 {
		return nil
	}
	if chunk, ok := l.sets.(*archivedSets); ok && !g.byNode {
		if unread, err = p.addFromChunk(chunk, unread); err != nil {
			return err
		}
	}
	if !g.byNode && l.filter.PendingSince == 0 && len(unread) > 0 {
		if unread, err = p.addOutermost(unread); err != nil {
			return err
		}
	}

	if err := p.addFromRows(unread, l.eachLiveSeries, l.retainedLivenessSpan()); err != nil {
		return err
	}
	if within := l.spanBeforeFormat2(); !within.Empty() {
		return p.addFromRows(p.neededIndexes(), l.eachSeriesBeforeFormat2, window.Span{})
	}
	return nil
}

// liveSetsGrouper adds one part of the metrics of a name to the result of LiveGroups. It identifies a
// metric by its index in positions.
type liveSetsGrouper struct {
	*liveSeriesGrouper
	lister    *familyLister
	positions []uint32
	classes   labelGroups
	// labelSetByClass caches the index in labelSets of each class, plus 1, so that 0 means not looked up yet.
	labelSetByClass []uint32
}

func (p *liveSetsGrouper) addSeries(index int, node uint32, spans []window.Span) error {
	class := p.classes.Classes[index]
	if p.labelSetByClass[class] == 0 {
		p.labelSetByClass[class] = p.labelSetIndexOf(p.classes.labels[class]) + 1
	}
	return p.add(p.lister.listingEvaluator, p.labelSetByClass[class]-1, node, spans)
}

// isCovered reports whether the group of a metric is already known to be live throughout a span.
func (p *liveSetsGrouper) isCovered(index int, span window.Span) bool {
	set := p.labelSetByClass[p.classes.Classes[index]]
	return span.Empty() || set > 0 && p.groups[set-1].isLiveThroughout(span)
}

// addFromChunk adds those of some metrics of which the chunk says when they were live, and returns the others.
func (p *liveSetsGrouper) addFromChunk(chunk *archivedSets, indexes []int) (others []int, _ error) {
	l := p.lister
	if l.snapshotState.quarantineRules.concernName(l.name) || l.filter.Node != nil {
		return indexes, nil
	}

	live, err := chunk.LiveSpans()
	if err != nil {
		return nil, err
	}

	type liveTime struct {
		start   int64
		pattern uint16
	}
	within := l.retainedLivenessSpan()
	since := l.filter.PendingSince
	lastByClass := make([]liveTime, p.classes.Count)
	var spans []window.Span

	for _, i := range indexes {
		position := p.positions[i]
		bounds := chunk.Entries[position].Live
		last := &lastByClass[p.classes.Classes[i]]
		current := liveTime{bounds.From, live.Indexes[position]}
		if live.Patterns[current.pattern] == nil || since != 0 && bounds.To > since {
			others = append(others, i)
			continue
		}
		if current == *last { // the label sets of a pod are live together
			continue
		}
		*last = current

		spans = spans[:0]
		for _, s := range live.Patterns[current.pattern] {
			spans = spanset.Add(spans, window.Span{From: current.start + s.From, To: current.start + s.To}.Intersect(within))
		}
		if len(spans) > 0 {
			if err := p.addSeries(i, fleetRowNodeNumber, spans); err != nil {
				return nil, err
			}
		}
	}
	return others, nil
}

// addOutermost adds those of some metrics that begin first and end last in their group. They usually show
// that the group was live throughout. It returns the other metrics that may still add to their group.
func (p *liveSetsGrouper) addOutermost(indexes []int) (others []int, _ error) {
	l := p.lister
	within := l.retainedLivenessSpan()
	bounds := make([]window.Span, len(p.positions))
	l.catalogue.mu.RLock()
	for _, i := range indexes {
		_, live := l.sets.boundsAt(p.positions[i])
		bounds[i] = live.Intersect(within)
	}
	l.catalogue.mu.RUnlock()

	outermost := findOutermostSpans(p.classes.Partition, bounds)
	if err := p.addFromRows(lists.Map(outermost.AppendTo(nil), func(i uint32) int { return int(i) }), l.eachLiveSeries, within); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(indexes, func(i int) bool { return outermost.Has(uint32(i)) || p.isCovered(i, bounds[i]) }), nil
}

// addFromRows loads some metrics, and adds the series that read finds. Unless the span is empty, it skips
// the metrics that were not live in it.
func (p *liveSetsGrouper) addFromRows(indexes []int, read func([]*metric, visitLiveSeries) error, span window.Span) error {
	sets := p.lister.sets
	if !span.Empty() {
		p.lister.catalogue.mu.RLock()
		indexes = slices.DeleteFunc(indexes, func(i int) bool {
			_, live := sets.boundsAt(p.positions[i])
			return !live.Overlaps(span)
		})
		p.lister.catalogue.mu.RUnlock()
	}
	if len(indexes) == 0 {
		return nil
	}

	type indexedMetric struct {
		*metric
		index int
	}
	loaded := make([]indexedMetric, len(indexes))
	for at, i := range indexes {
		m, err := sets.metricAt(p.positions[i])
		if err != nil {
			return err
		}
		loaded[at] = indexedMetric{m, i}
	}
	slices.SortFunc(loaded, func(a, b indexedMetric) int { return compareMetricNumbers(a.metric, b.metric) })

	metrics := lists.Map(loaded, func(m indexedMetric) *metric { return m.metric })
	numbers := lists.Map(metrics, func(m *metric) uint32 { return m.number }) // searching the metrics would miss the cache
	return read(metrics, func(m *metric, node uint32, spans []window.Span) error {
		at, _ := slices.BinarySearch(numbers, m.number)
		return p.addSeries(loaded[at].index, node, spans)
	})
}

// findOutermostSpans returns the positions of the spans that begin first and end last in each class.
func findOutermostSpans(p index.Partition, spans []window.Span) *rows.NodeSet {
	classes := make([]struct {
		window.Span
		first, last uint32
	}, p.Count)
	for i, s := range spans {
		c := &classes[p.Classes[i]]
		if s.Empty() {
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
		if !c.Empty() {
			positions.Add(c.first)
			positions.Add(c.last)
		}
	}
	return positions
}

// labelSetIndexOf returns the index in g.labelSets of some values of the groupBy labels. It
// appends a new combination of values.
func (g *liveSeriesGrouper) labelSetIndexOf(labels []window.Label) uint32 {
	key := evaluate.GroupKey(labels)
	set, ok := g.labelSetIndexByValues[key]
	if !ok {
		set = uint32(len(g.labelSets))
		g.labelSetIndexByValues[key], g.labelSets = set, lists.AppendDoubling(g.labelSets, labels)
		g.labelBytes += len(labels)*groupLabelBytes + 2*len(key)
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
		g.groups = lists.AppendDoubling(g.groups, LiveGroup{Labels: g.labelSets[set], Node: id})
	}

	spansBefore := len(g.groups[at].Spans)
	for _, s := range spans {
		g.groups[at].Spans = spanset.Add(g.groups[at].Spans, s)
	}
	g.spanCount += len(g.groups[at].Spans) - spansBefore
	return l.memory.Need(querymem.List, 1, len(g.groups)*listedStringBytes+g.spanCount*liveSpanBytes+g.labelBytes)
}

// spanBeforeFormat2 returns the part of the retained span for which there are no liveness rows.
func (l *listingEvaluator) spanBeforeFormat2() window.Span {
	within := l.retainedLivenessSpan()
	switch since := l.snapshotState.livenessEnabledAt; {
	case since != 0:
		within.To = min(within.To, since)
	case l.cluster.Format >= ClusterFormat2:
		return window.Span{}
	}
	return within
}

// eachSeriesBeforeFormat2 calls fn for each selected series that was live before ClusterFormat2 was
// enabled. There are no liveness rows for that time, so a series counts as live from its first to
// its last bucket.
func (l *listingEvaluator) eachSeriesBeforeFormat2(metrics []*metric, fn visitLiveSeries) error {
	within := l.spanBeforeFormat2()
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
