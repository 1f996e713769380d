package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Queries, listings and flushes read the catalogue through the methods in this file, which lock it. The
// catalogue may be ahead of the caller's view. It only grows, so a result includes everything that
// the view has, and the caller confirms it there.

// names returns all metrics and node IDs, indexed by number.
func (c *catalogue) names() ([]*metric, index.NodeIDs) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Clip(c.metrics), c.nodes
}

// metricByNumber returns the metric or total with a number.
func (c *catalogue) metricByNumber(number uint32) *metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.metricOrTotalByNumber(number)
}

// lookUpMetric returns the metrics that a selector matches, and then the matching shadow metrics.
func (c *catalogue) lookUpMetric(text window.Metric) []*metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.metricsAndShadows(text)
}

// lookUpNodes returns the sorted numbers of the given node IDs, omitting unknown ones and those from
// limit on.
func (c *catalogue) lookUpNodes(limit uint32, ids ...string) (numbers []uint32) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, id := range ids {
		if n, ok := c.nodeNumber(id); ok && n < limit {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return slices.Compact(numbers)
}

// timeBounds returns spans that enclose the values of some metrics, and the time in which they were live.
func (c *catalogue) timeBounds(metrics ...*metric) (values, live window.Span) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, m := range metrics {
		values, live = spanset.Enclosing(values, m.valueSpan), spanset.Enclosing(live, m.liveSpan)
	}
	return values, live
}

// liveSpans returns for each metric a span that encloses the time in which it was live.
func (c *catalogue) liveSpans(metrics []*metric) []window.Span {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return lists.Map(metrics, func(m *metric) window.Span { return m.liveSpan })
}

// metricsWithSeries returns the metrics that have series and may have values in a span. It omits
// shadow metrics.
func (c *catalogue) metricsWithSeries(span window.Span) []*metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.DeleteFunc(slices.Clone(c.metrics), func(m *metric) bool {
		return m.nodesWithValues.Empty() && !m.hasCorruptSeries || m.holdsQuarantinedValues || !m.valueSpan.Overlaps(span)
	})
}

// keepMetricsIn filters metrics in place, keeping those that may have values in a span. If nodes is not
// nil, the values must be from one of those nodes.
func (c *catalogue) keepMetricsIn(metrics []*metric, span window.Span, nodes *rows.NodeSet) []*metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.DeleteFunc(metrics, func(m *metric) bool {
		return !m.valueSpan.Overlaps(span) || nodes != nil && !m.mayHaveAnyNode(nodes)
	})
}

// onlyNodeOf returns the node of the metrics, if they are known to have had no other.
func (c *catalogue) onlyNodeOf(metrics []*metricSnapshot) (node uint32, found bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, t := range metrics {
		if t.metric.nodeSetIncomplete || t.metric.hasCorruptSeries {
			return 0, false
		}
		for first, last := range t.metric.nodesWithValues.Runs {
			if first != last || found && first != node {
				return 0, false
			}
			node, found = first, true
		}
	}
	return node, found
}

// findMetricsOfNodes searches a list of n metrics for those that may have values from one of the nodes.
func (c *catalogue) findMetricsOfNodes(n int, metricAt func(int) *metric, nodes *rows.NodeSet) (positions []int) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for i := range n {
		if metricAt(i).mayHaveAnyNode(nodes) {
			positions = append(positions, i)
		}
	}
	return positions
}

// timeFilter accepts data whose first bucket starts before firstBefore, and whose last bucket starts at
// lastFrom or later. Unlike the bounds of a span, these two times may be in any order.
type timeFilter struct{ firstBefore, lastFrom int64 }

func (f timeFilter) accepts(first, last int64) bool {
	return first < f.firstBefore && last >= f.lastFrom
}

func (f timeFilter) acceptsSpan(s window.Span) bool { return !s.Empty() && f.accepts(s.From, s.To-1) }

// findLastMetric searches a list of n metrics backwards for one that may have values which the filter
// accepts. It returns its position or -1, and whether any metric that it examined may have been live in
// a span. metricAt returns an element of the list, or nil to skip it.
func (c *catalogue) findLastMetric(n int, metricAt func(int) *metric, f timeFilter, live window.Span) (i int, mayBeLive bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for i = n - 1; i >= 0; i-- {
		if m := metricAt(i); m != nil {
			mayBeLive = mayBeLive || m.liveSpan.Overlaps(live)
			if f.acceptsSpan(m.valueSpan) {
				break
			}
		}
	}
	return i, mayBeLive
}

// activeNodes returns the nodes below limit that may have data of any metric which the filter accepts.
func (c *catalogue) activeNodes(limit uint32, f timeFilter, tiers window.Tiers) *rows.NodeSet {
	// Allow for one widest bucket. A quarantined row is dated at the start of its bucket, which may
	// precede the node's first value.
	widest := int64(tiers[len(tiers)-1].Width)
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.nodeTimeBounds.Select(limit, func(first, last int64) bool { return f.accepts(first-widest, last) })
}

// appendNodesOf appends the candidate nodes that a metric has values from, unless the filter rejects
// the metric. If incomplete is true, only the file can tell the nodes.
func (c *catalogue) appendNodesOf(dst []uint32, m *metric, f timeFilter, candidates *rows.NodeSet) (_ []uint32, incomplete bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if accepted := f.acceptsSpan(m.valueSpan); !accepted || m.nodeSetIncomplete {
		return dst, accepted
	}
	return slices.AppendSeq(dst, m.nodesWithValues.Intersection(candidates)), false
}

// familySnapshot holds the metrics that a name had at one moment.
type familySnapshot struct {
	family        *metricFamily
	metrics       []*metric
	hasLabelIndex bool
}

// families returns the families of the given distinct names, or all if names is nil. It omits those of
// shadow metrics.
func (c *catalogue) families(names []string) (list []familySnapshot) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	add := func(f *metricFamily) {
		if f != nil && !f.metrics[0].holdsQuarantinedValues {
			list = append(list, familySnapshot{f, slices.Clip(f.metrics), f.labelIndexes != nil})
		}
	}
	if names == nil {
		for _, f := range c.familiesByName {
			add(f)
		}
	}
	for _, name := range names {
		add(c.familiesByName[name])
	}
	return list
}

// posting is an entry of an inverted index: a label name or value, and the metrics that have it.
// The metrics are given as ascending indexes into metricFamily.metrics.
type posting struct {
	key           string
	metricIndexes []uint32
}

// namePostings returns each stored label name with the metrics that have it. A name may appear more
// than once.
func (c *catalogue) namePostings(f familySnapshot) (postings []posting) {
	if !f.hasLabelIndex {
		for p, m := range f.metrics {
			positions := []uint32{uint32(p)}
			for _, label := range m.nameWithLabels().Labels() {
				postings = append(postings, posting{label.Name, positions})
			}
		}
		return postings
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	for name, positions := range f.family.metricIndexesByLabelName {
		postings = append(postings, posting{name, positions})
	}
	return postings
}

// valuePostings returns each value of a label, with the metrics that have that value. A value may
// appear more than once. It may omit values that none of the wanted metrics has.
func (c *catalogue) valuePostings(f familySnapshot, label string, wanted *rows.NodeSet) (postings []posting) {
	if !f.hasLabelIndex {
		for p, m := range f.metrics {
			if value, ok := labelValue(selectableLabels(m.nameWithLabels()), label); ok {
				postings = append(postings, posting{value, []uint32{uint32(p)}})
			}
		}
		return postings
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	from := uint32(0)
	for word := range wanted.Words() {
		from = 64 * word
		break
	}
	for value, positions := range f.family.labelIndexes[label].All {
		if positions[len(positions)-1] >= from {
			postings = appendDoubling(postings, posting{value, positions})
		}
	}
	return append(postings, posting{"", f.family.metricIndexesByEmptyLabel[label]})
}

// livenessGroups returns the groups of 64 nodes that have a candidate node, and in which a metric of
// the family may have a liveness row.
func (c *catalogue) livenessGroups(f *metricFamily, candidates *rows.NodeSet) (groups []uint32) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for group := range candidates.Words() {
		if f.livenessNodeGroups.Has(group) {
			groups = append(groups, group)
		}
	}
	return groups
}

// findLivenessRows calls add, maybe repeatedly, for each liveness row of the metrics in which one of the
// nodes may be live in a span. The metrics share a name, and groups includes node / 64 of each node.
func (c *catalogue) findLivenessRows(metrics []*metric, span window.Span, nodes, groups *rows.NodeSet, add func(group, metric uint32)) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	// Often none of the nodes ever had values under this metric name. One test then replaces a test per
	// metric.
	withValues := len(metrics) == 1 || metrics[0].family.nodes.Intersects(nodes)
	for _, m := range metrics {
		if !m.liveSpan.Overlaps(span) {
			continue
		}
		if withValues {
			last := ^uint32(0)
			for node := range m.nodesWithValues.Intersection(nodes) {
				if group := node / rows.GroupSize; group != last {
					last = group
					add(group, m.number)
				}
			}
		}
		// Other nodes have only reports, or their values were quarantined or deleted.
		if m.recentSeries.numSeriesWithoutValues > 0 {
			for _, g := range m.recentSeries.seriesByNodeGroup {
				if g.nodeMask&nodes.Word(g.number) != 0 {
					add(g.number, m.number)
				}
			}
		}
		for group := range m.nodeGroupsWithOnlyLiveness.Intersection(groups) {
			if nodes.Word(group) != 0 {
				add(group, m.number)
			}
		}
	}
}

// metricsOfNodes returns the metrics in which some nodes of a group of 64 have liveness rows. It
// returns false if one of the nodes has been silent for too long to tell.
func (c *catalogue) metricsOfNodes(group uint32, nodeMask uint64) (metrics rows.NodeSet, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	ok = c.recentSeries.metricsByNode.AddMetrics(&metrics, group, nodeMask)
	return metrics, ok
}

// nodeGroupProgress collects the result of LiveUntil for 64 consecutive nodes.
type nodeGroupProgress struct {
	nodeMask uint64
	nodes    [rows.GroupSize]struct{ last, until int64 }
}

func (p *nodeGroupProgress) add(g *nodeGroupRecentSeries, since int64, base window.Width) {
	for slot := range rows.SetBits(g.nodeMask) {
		s, n := &g.series[g.indexOfNode(uint32(slot))], &p.nodes[slot]
		last, until := min(s.Last, since), window.MaxTime
		if s.hasNotEnded() {
			until = liveTimeOfSpan(s.LiveSpan, base).To
		}
		if p.nodeMask&(1<<slot) == 0 || last > n.last || last == n.last && until < n.until {
			n.last, n.until = last, until
		}
	}
	p.nodeMask |= g.nodeMask
}

// keepRecentlyWritten returns those positions of a family whose metrics have a recently written series.
func (c *catalogue) keepRecentlyWritten(f *metricFamily, positions *rows.NodeSet) *rows.NodeSet {
	c.mu.RLock()
	defer c.mu.RUnlock()
	kept := new(rows.NodeSet)
	for i, word := range f.recentlyWritten.Words() {
		kept.AddWord(i, word&positions.Word(i))
	}
	return kept
}

// addProgress adds the recently written series of some metrics to groups, which is keyed by node / 64.
func (c *catalogue) addProgress(groups map[uint32]*nodeGroupProgress, metrics []*metric, since int64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, m := range metrics {
		for i := range m.recentSeries.seriesByNodeGroup {
			g := &m.recentSeries.seriesByNodeGroup[i]
			progress := groups[g.number]
			if progress == nil {
				progress = new(nodeGroupProgress)
				groups[g.number] = progress
			}
			progress.add(g, since, c.recentSeries.baseWidth)
		}
	}
}

// mayHaveGaps returns false only if no metric of the family has a gap in a span.
func (c *catalogue) mayHaveGaps(f *metricFamily, span window.Span) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.ContainsFunc(f.gapSpans, span.Overlaps)
}

// gapReadSpans finds the metrics that may have a gap in span. It maps the number of each to the span in
// which the values of those gaps are stored.
func (c *catalogue) gapReadSpans(metrics []*metric, span window.Span) map[uint32]window.Span {
	c.mu.RLock()
	defer c.mu.RUnlock()
	found := make(map[uint32]window.Span)
	for _, m := range metrics {
		for _, gap := range m.gapSpans {
			if gap.Overlaps(span) {
				found[m.number] = window.Span{From: span.From, To: gap.To}
			}
		}
	}
	return found
}

// lowResolutionMetrics returns the metrics of a family whose resolution a delete or
// quarantine may have reduced.
func (c *catalogue) lowResolutionMetrics(f *metricFamily) []*metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Clip(f.lowResolutionMetrics)
}

// markLowResolution records that a delete or quarantine has reduced the time resolution of some of
// the metric's fleet rows; see rows.LowResolutionSpan.
func (c *catalogue) markLowResolution(m *metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !m.hasLowResolutionSpans {
		m.hasLowResolutionSpans, m.family.lowResolutionMetrics = true, append(m.family.lowResolutionMetrics, m)
	}
}

func (c *catalogue) totalSetByNumber(number uint32) *totalSet {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.totalSets[number]
}

// totalSetsOf returns the sets of totals of a family, including those that are switched off.
func (c *catalogue) totalSetsOf(f *metricFamily) []*totalSet {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Clip(f.totalSets)
}

// totalsOf returns the totals of a set, and for each the metrics that it includes.
func (c *catalogue) totalsOf(g *totalSet) (totals []*total, sources [][]*metric) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, t := range g.totals {
		sources = append(sources, slices.Clip(t.sourceMetrics))
	}
	return slices.Clip(g.totals), sources
}
