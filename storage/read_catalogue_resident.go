package storage

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Queries, listings and flushes read the catalogue through the methods in this file, which lock it. The
// catalogue may be ahead of the caller's view. The residents of a view only grow, so a result includes
// everything that the view has, and the caller confirms it there.

// metricByNumber returns the resident metric or the total with a number, or nil.
func (c *catalogue) metricByNumber(number uint32) *metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.metricOrTotalByNumber(number)
}

func (c *catalogue) residentByNumber(r *residents, number uint32) *metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return r.metricsByNumber[number]
}

func (c *catalogue) residentByName(r *residents, name string) *metric {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return r.metricsByName[name]
}

// residentNames returns the names of the resident families, in no order.
func (c *catalogue) residentNames(r *residents) []string {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Collect(maps.Keys(r.listsByName))
}

// numbersWithValuesIn returns the resident metrics and the totals that may have values in a span.
func (c *catalogue) numbersWithValuesIn(span window.Span) (numbers []uint32) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for _, list := range c.listsByName {
		for _, m := range list.metrics {
			if m.valueSpan.Overlaps(span) {
				numbers = append(numbers, m.number)
			}
		}
	}
	for _, t := range c.totals {
		if t.valueSpan.Overlaps(span) {
			numbers = append(numbers, t.number)
		}
	}
	return numbers
}

func (c *catalogue) lookUpResidentNode(r *residents, id string) (n uint32, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return r.nodeNumber(id)
}

// residentNodeIDs returns the IDs of a group, or nil if it is archived.
func (c *catalogue) residentNodeIDs(r *residents, group uint32) []string {
	c.mu.RLock()
	defer c.mu.RUnlock()

	if g := r.nodeGroups[group]; g != nil {
		return g.ids
	}
	return nil
}

func (c *catalogue) countNodes(r *residents) uint32 {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return r.nodeCount
}

// activeResidentNodes returns the nodes below limit that may have data which the filter accepts.
func (c *catalogue) activeResidentNodes(r *residents, limit uint32, f timeFilter) *rows.NodeSet {
	c.mu.RLock()
	defer c.mu.RUnlock()

	nodes := new(rows.NodeSet)
	for number := range countNodeGroups(limit) {
		if g := r.nodeGroups[number]; g != nil {
			nodes.AddWord(number, g.bounds.Select(f.firstBefore, f.lastFrom)&maskOfNodesBelow(limit, number))
		}
	}
	return nodes
}

// maskOfNodesBelow returns a bit for each node of a group that is below limit. The first must be.
func maskOfNodesBelow(limit, group uint32) uint64 { return 1<<(limit-group*rows.GroupSize) - 1 }

// timeBounds returns spans that enclose the values of a metric, and the time in which it was live.
func (c *catalogue) timeBounds(m *metric) (values, live window.Span) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return m.valueSpan, m.liveness.Live
}

// keepLiveMetrics returns the metrics that may be live in a span on a node of the given
// groups, and a range that encloses their groups. A nil set has all groups.
func (c *catalogue) keepLiveMetrics(metrics []*metric, span window.Span, groups *rows.NodeSet) (kept []*metric, enclosing archive.Range) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for _, m := range metrics {
		if m.liveness.Live.Overlaps(span) && (groups == nil || m.liveness.Groups.Intersects(groups)) {
			kept = append(kept, m)
			enclosing = enclosing.Union(m.liveness.Groups)
		}
	}
	return kept, enclosing
}

// onlyNodeOf returns the node of the sources, if they are known to have had no other.
func (c *catalogue) onlyNodeOf(sources []source) (node uint32, found bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for _, s := range sources {
		n, ok := s.soleNode()
		if !ok || found && n != node {
			return 0, false
		}
		node, found = n, true
	}
	return node, found
}

// keepSourcesOfNodes returns the sources that may have values from one of the nodes.
func (c *catalogue) keepSourcesOfNodes(sources []source, nodes *rows.NodeSet) (kept []source) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for _, s := range sources {
		if s.mayHaveAnyNode(nodes) {
			kept = append(kept, s)
		}
	}
	return kept
}

// timeFilter accepts data whose first bucket starts before firstBefore, and whose last bucket starts at
// lastFrom or later. Unlike the bounds of a span, these two times may be in any order.
type timeFilter struct{ firstBefore, lastFrom int64 }

// anyTime accepts all data.
var anyTime = overlapping(allTime)

// overlapping returns the filter that accepts the data in a span.
func overlapping(s window.Span) timeFilter { return timeFilter{firstBefore: s.To, lastFrom: s.From} }

func (f timeFilter) accepts(first, last int64) bool {
	return first < f.firstBefore && last >= f.lastFrom
}

func (f timeFilter) acceptsSpan(s window.Span) bool { return !s.Empty() && f.accepts(s.From, s.To-1) }

// appendNodesOf appends the candidate nodes that a metric has values from, unless the filter rejects
// the metric. If incomplete is true, only the file can tell the nodes.
func (c *catalogue) appendNodesOf(dst []uint32, m *metric, f timeFilter, candidates *rows.NodeSet) (_ []uint32, incomplete bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	if accepted := f.acceptsSpan(m.valueSpan); !accepted || m.mayHaveUnlistedNode(candidates) {
		return dst, accepted
	}
	return slices.AppendSeq(dst, m.nodesWithValues.Intersection(candidates)), false
}

// addListedNodes adds the nodes that some metrics list to a set. If only is not nil, it adds only those
// nodes. It appends the metrics of which the file may have further ones to unlisted.
func (c *catalogue) addListedNodes(to *rows.NodeSet, unlisted, metrics []*metric, only *rows.NodeSet) []*metric {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for _, m := range metrics {
		if only == nil {
			m.nodesWithValues.AddTo(to)
		} else {
			for node := range m.nodesWithValues.Intersection(only) {
				to.Add(node)
			}
		}

		if only == nil && !m.unlistedNodes.Empty() || only != nil && m.unlistedNodes.Intersects(only) {
			unlisted = append(unlisted, m)
		}
	}
	return unlisted
}

// nodeGroupProgress collects the result of LiveUntil for 64 consecutive nodes.
type nodeGroupProgress struct {
	nodeMask uint64
	nodes    [rows.GroupSize]struct{ last, until int64 }
}

// add includes the series that are recently written at a minute of log clock. The index also has older ones,
// until an eviction whose time differs between members.
func (p *nodeGroupProgress) add(g *nodeGroupRecentSeries, since, minute int64, base window.Width) {
	for slot := range rows.SetBits(g.nodeMask) {
		s, n := &g.series[g.indexOfNode(uint32(slot))], &p.nodes[slot]
		if !isRecentlyWritten(int64(s.lastWriteMinute), minute) {
			continue
		}

		last, until := min(s.Last, since), window.MaxTime
		if s.hasNotEnded() {
			until = liveTimeOfSpan(s.LiveSpan, base).To
		}
		if p.nodeMask&(1<<slot) == 0 || last > n.last || last == n.last && until < n.until {
			n.last, n.until = last, until
		}
		p.nodeMask |= 1 << slot
	}
}

// keepRecentlyWritten returns those positions of a list whose metrics have a recently written series.
func (c *catalogue) keepRecentlyWritten(list *metricList, positions *rows.NodeSet) *rows.NodeSet {
	c.mu.RLock()
	defer c.mu.RUnlock()

	kept := new(rows.NodeSet)
	for i, word := range list.recentlyWritten.Words() {
		kept.AddWord(i, word&positions.Word(i))
	}
	return kept
}

// eachRecentGroup visits the recently written series of some metrics. It holds the lock for only a few
// metrics at a time, so that Apply can proceed.
func (c *catalogue) eachRecentGroup(metrics []*metric, visit func(*nodeGroupRecentSeries)) {
	visitChunk := func(chunk []*metric) {
		c.mu.RLock()
		defer c.mu.RUnlock()

		for _, m := range chunk {
			for i := range m.recentSeries.seriesByNodeGroup {
				visit(&m.recentSeries.seriesByNodeGroup[i])
			}
		}
	}

	for chunk := range slices.Chunk(metrics, contextCheckInterval) {
		visitChunk(chunk)
	}
}

// mayHaveGaps returns false only if no metric of the list has a needed gap. The list may be nil.
func (c *catalogue) mayHaveGaps(list *metricList, isNeeded gapFilter) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return list != nil && slices.ContainsFunc(list.gapSpans, isNeeded)
}

// gapReadSpan returns the span in which a metric stores the values of its needed gaps in span. It is empty if
// the metric has no such gap.
func (c *catalogue) gapReadSpan(m *metric, span window.Span, isNeeded gapFilter) (read window.Span) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for _, gap := range m.gapSpans {
		if isNeeded(gap) {
			read = window.Span{From: span.From, To: gap.To}
		}
	}
	return read
}

// markLowResolution records that a delete or quarantine has reduced the time resolution of some of
// the metric's fleet rows; see rows.LowResolutionSpan.
func (c *catalogue) markLowResolution(m *metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.markLowResolution()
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

// totalsOf returns the totals of a set.
func (c *catalogue) totalsOf(g *totalSet) []*total {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Clip(g.totals)
}
