package storage

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A running DB archives its idle metrics and nodes in passes. A pass chooses them, writes them to the
// archive, and then replaces the residents. Apply continues meanwhile, so it may use a chosen metric or
// node again. That one is then treated as recalled.

// archivePolicy says when a pass is worth its cost. Tests make the numbers small.
type archivePolicy struct {
	// A pass needs minIdle idle metrics or nodes, and an eighth of the resident ones. The first pass needs
	// minIdleAtFirst, so that a small file does without an archive.
	minIdle, minIdleAtFirst int
	// maxPerPass limits the metrics of a pass, and its nodes. Each metric needs about 1.5 KiB meanwhile, but
	// each pass blocks Apply while it rebuilds the indexes of the remaining ones.
	maxPerPass int
}

var defaultArchivePolicy = archivePolicy{minIdle: 64, minIdleAtFirst: 1024, maxPerPass: 1 << 15}

// isWorthAPass reports whether enough of the resident metrics, or nodes, are idle.
func (p archivePolicy) isWorthAPass(idle, resident int, hasArchive bool) bool {
	if !hasArchive && idle < p.minIdleAtFirst {
		return false
	}
	return idle >= min(max(p.minIdle, resident/8), p.maxPerPass)
}

// isArchivingBehind reports whether an import has left more metrics outside the census than two passes
// archive. The import then waits, so the catalogue does not grow, and that must not postpone the next search.
// DB.mu is held.
func (sm *stateMachine) isArchivingBehind(policy archivePolicy) bool {
	c := sm.catalogue
	hasImported := sm.appliedState.clockMs-c.recentSeries.lastHistory.clockMs <= time.Hour.Milliseconds()
	return hasImported && len(c.metricsByNumber)-c.recentSeries.metricsWithSeries.Count > 2*policy.maxPerPass
}

// archivePass holds the metrics and nodes that one pass archives.
type archivePass struct {
	metrics    []*metric // sorted by number
	nodeGroups []uint32

	// The other fields are copied from the catalogue when the choice is made.
	livenessGroups archive.Range // encloses the liveness rows of the metrics
	totals         []*total      // that include the metrics
	nodeIDs        [][]string    // of each group
	// The bounds of all resident groups cover the series of the metrics. Those of the other metrics
	// cover their rows in the groups.
	boundsByGroup    map[uint32]archive.NodeBounds
	livenessByMetric map[uint32]archive.Liveness

	records []archive.Numbered // of the metrics, once they are written
}

// planArchivePass returns a pass, or nil if none is possible or worth it. DB.mu is held, and no head is frozen.
func (ms *memoryState) planArchivePass(policy archivePolicy, fileFormat ClusterFormat, keepsLayout bool) *archivePass {
	c := ms.catalogue
	hasArchive := c.archiveVersion > 0
	// Queries wait for a pending removal, so it comes first. But steps may keep some pending all the time.
	isLastPending := len(ms.flushedState.pendingRemovals) > 0 && len(ms.appliedState.unfinishedRemovals) == 0
	if fileFormat < ClusterFormat7 || isLastPending || keepsLayout && !hasArchive {
		return nil
	}

	metrics, groups := ms.findIdle(policy, fileFormat)
	if !policy.isWorthAPass(len(metrics), len(c.metricsByNumber), hasArchive) &&
		!policy.isWorthAPass(rows.GroupSize*len(groups), len(c.nodeNumbersByID), hasArchive) {
		return nil
	}

	slices.SortFunc(metrics, compareMetricNumbers)
	p := &archivePass{metrics: metrics[:min(len(metrics), policy.maxPerPass)]}
	p.nodeGroups = groups[:min(len(groups), policy.maxPerPass/rows.GroupSize+1)]
	p.copyFrom(c)
	return p
}

// findIdle returns the metrics and node groups that have no current series, and that the head does not use.
// DB.mu is held, and no head is frozen.
func (ms *memoryState) findIdle(policy archivePolicy, fileFormat ClusterFormat) (metrics []*metric, groups []uint32) {
	c := ms.catalogue
	currentHead := ms.currentHead.sequenceNumber
	hourAgo := AliveFrom(ms.appliedState.clockMs / 1000)
	currentFrom := ms.oldestTimeOfCurrentSeries()

	pending := metricsOfRemovals(ms.flushedState.pendingRemovals)
	hasRoom := !ms.isArchivingBehind(policy)
	var busyGroups rows.NodeSet
	for _, list := range c.listsByName {
		for _, m := range list.metrics {
			isBusy := m.lastUsedHead >= currentHead || m.hasCorruptSeries || pending.Has(m.number) ||
				m.hasLowResolutionSpans && !fileFormat.archivesLowResolution() ||
				hasRoom && c.recentSeries.lastHistory.mayContinue(m, ms.appliedState.clockMs)
			for _, g := range m.recentSeries.seriesByNodeGroup {
				if slices.ContainsFunc(g.series, func(s recentSeries) bool { return s.Last >= currentFrom }) {
					isBusy = true
					busyGroups.Add(g.number)
				}
			}

			// The census has no series of a shadow.
			if !isBusy && (!m.holdsQuarantinedValues || m.valueSpan.To < hourAgo) {
				metrics = append(metrics, m)
			}
		}
	}

	for number, g := range c.nodeGroups {
		if g != nil && len(g.ids) == rows.GroupSize && g.lastUsedHead < currentHead && g.bounds.Span.To < hourAgo && !busyGroups.Has(uint32(number)) {
			groups = append(groups, uint32(number))
		}
	}
	return metrics, groups
}

// oldestTimeOfCurrentSeries returns a time before which the census no longer needs the series that were
// written in the last hour: their data has expired, or a backfill has moved past it. DB.mu is held.
func (sm *stateMachine) oldestTimeOfCurrentSeries() int64 {
	if backfilled := sm.censusReferenceTime(); backfilled != window.MaxTime {
		return sm.oldestTimeCountedAsLive(backfilled)
	}
	return sm.appliedState.oldestRetainedTime(nodeRows)
}

func (p *archivePass) copyFrom(c *catalogue) {
	totals := make(map[*total]bool)
	for _, m := range p.metrics {
		p.livenessGroups = p.livenessGroups.Union(m.liveness.Groups)
		for _, t := range m.containingTotals {
			totals[t] = true
		}
	}
	p.totals = slices.SortedFunc(maps.Keys(totals), func(a, b *total) int { return cmp.Compare(a.number, b.number) })

	p.boundsByGroup = make(map[uint32]archive.NodeBounds)
	for number, g := range c.nodeGroups {
		if g != nil {
			p.boundsByGroup[uint32(number)] = g.bounds
		}
	}
	for _, number := range p.nodeGroups {
		p.nodeIDs = append(p.nodeIDs, c.nodeGroups[number].ids)
	}

	p.livenessByMetric = make(map[uint32]archive.Liveness)
	chosen := newNodeSet(p.nodeGroups)
	for number, m := range c.metricsByNumber {
		if m.liveness.Groups.Intersects(chosen) {
			p.livenessByMetric[number] = m.liveness
		}
	}
}

// write writes the pass to the file. It calls afterHashes after each of the first transactions, which only
// add hashes. The last transaction raises the version of the archive. beforeCommit is a test hook, and may be nil.
func (p *archivePass) write(w *archiveWriter, afterHashes, beforeCommit func()) error {
	numbers := make([]uint32, len(p.metrics))
	metricHashes := make([]archive.HashedName, len(p.metrics))
	for i, m := range p.metrics {
		numbers[i] = m.number
		metricHashes[i] = archive.HashedName{Hash: archive.HashOf(m.name), Number: m.number}
	}

	var nodeHashes []archive.HashedName
	for i, group := range p.nodeGroups {
		nodeHashes = appendNodeHashes(nodeHashes, group, p.nodeIDs[i])
	}

	if err := w.addHashes(archive.KindMetric, metricHashes, w.state.metricCount, afterHashes); err != nil {
		return err
	}
	if err := w.addHashes(archive.KindNode, nodeHashes, w.state.nodeCount, afterHashes); err != nil {
		return err
	}

	return w.update(func(tx *rowTx) (err error) {
		tx.newState.archive.version++
		if err := p.writeNodes(tx); err != nil {
			return err
		}
		if p.records, err = tx.archiveMetrics(numbers, p.livenessGroups); err != nil {
			return err
		}

		var layouts []MarkKey
		for _, m := range p.records {
			if m.Layout.Value != nil {
				layouts = append(layouts, layout.Key(window.Metric(m.Row.Name)))
			}
		}
		tx.deleteLayouts(layouts)
		tx.putTotalSummaries(p.totals)

		if beforeCommit != nil {
			beforeCommit()
		}
		return nil
	})
}

func appendNodeHashes(names []archive.HashedName, group uint32, ids []string) []archive.HashedName {
	for slot, id := range ids {
		names = append(names, archive.HashedName{Hash: archive.HashOf(id), Number: group*rows.GroupSize + uint32(slot)})
	}
	return names
}

// writeNodes stores the bounds, as far as the file has their metrics and nodes, and archives the groups.
func (p *archivePass) writeNodes(tx *rowTx) error {
	for _, number := range slices.Sorted(maps.Keys(p.boundsByGroup)) {
		if number >= countNodeGroups(tx.fileState.nodeCount) {
			break
		}
		if err := tx.archive.WidenNodeBounds(number, p.boundsByGroup[number]); err != nil {
			return err
		}
	}

	for _, number := range slices.Sorted(maps.Keys(p.livenessByMetric)) {
		if number < tx.fileState.metricCount {
			tx.archive.PutLiveness(number, p.livenessByMetric[number])
		}
	}

	groups, err := tx.archive.ResidentGroups()
	for _, number := range p.nodeGroups {
		groups.Remove(number)
	}
	tx.archive.PutResidentGroups(groups)
	return err
}

// evict replaces the residents with those that a written pass leaves.
func (sm *stateMachine) evict(p *archivePass, version uint64) {
	c := sm.catalogue
	h := sm.currentHead
	var evicted, evictedGroups rows.NodeSet
	for i, m := range p.metrics {
		key := layout.Key(window.Metric(m.name))
		if m.lastUsedHead == h.sequenceNumber || h.changedMarks.Has(key) {
			sm.noteRecalledMetric(m, p.records[i].Metric)
			continue
		}

		evicted.Add(m.number)
		sm.editMarks().Unload(key)
		c.lastForgottenChange = max(c.lastForgottenChange, m.lastChangeLogIndex)
	}
	sm.appliedState.markCount = uint32(sm.marks.Len())
	sm.quarantineRuleIndex.cachedRulesByMetric = make(map[string]*metricQuarantineRules)

	for _, number := range p.nodeGroups {
		if c.nodeGroups[number].lastUsedHead == h.sequenceNumber {
			sm.noteRecalledNodeGroup(number)
		} else {
			evictedGroups.Add(number)
		}
	}

	c.removeFromCensus(&evicted, &evictedGroups)
	c.residents = c.residentsWithout(&evicted, &evictedGroups)
	c.archiveVersion = version
	for _, m := range h.recalledMetrics {
		m.family.list.recalled = append(m.family.list.recalled, m.number)
	}
}

// removeFromCensus removes the series of some metrics, and those of some node groups.
func (c *catalogue) removeFromCensus(metrics, groups *rows.NodeSet) {
	x := &c.recentSeries
	for _, number := range x.metricsWithSeries.AppendTo(nil) {
		m := c.metricsByNumber[number]
		for _, g := range slices.Backward(m.recentSeries.seriesByNodeGroup) { // removing a group moves the later ones
			if metrics.Has(number) || groups.Has(g.number) {
				x.removeSeries(m, g.number, g.nodeMask)
			}
		}
	}

	x.metricsWithSeries = *newNodeSet(x.metricsWithSeries.AppendTo(nil)) // a set keeps its empty pages
}

// residentsWithout returns new residents that lack some metrics and node groups. The maps are built anew,
// because a Go map does not shrink.
func (c *catalogue) residentsWithout(metrics, groups *rows.NodeSet) *residents {
	old := c.residents
	remaining := len(old.metricsByNumber) - metrics.Count
	next := &residents{
		metricCount: old.metricCount, nodeCount: old.nodeCount, nodeGroups: make([]*nodeGroup, len(old.nodeGroups)),
		metricsByName: make(map[string]*metric, remaining), metricsByNumber: make(map[uint32]*metric, remaining),
		listsByName: make(map[string]*metricList), nodeNumbersByID: make(map[string]uint32),
	}

	for number, g := range old.nodeGroups {
		if g != nil && !groups.Has(uint32(number)) {
			next.addNodeGroup(uint32(number), g)
		}
	}

	for name, list := range old.listsByName {
		f := list.family
		f.list = list.without(func(m *metric) bool { return metrics.Has(m.number) })
		if len(f.list.metrics) > 0 || len(f.totalSets) > 0 {
			next.listsByName[name] = f.list
		}

		for _, m := range f.list.metrics {
			next.metricsByName[m.name] = m
			next.metricsByNumber[m.number] = m
			m.unlistNodes(groups)
		}
	}

	c.familiesAwaitingTotalsPlan = slices.DeleteFunc(c.familiesAwaitingTotalsPlan, func(f *metricFamily) bool { return next.listsByName[f.name] == nil })
	return next
}

// unlistNodes drops the nodes of some groups from m.nodesWithValues, if that saves memory.
func (m *metric) unlistNodes(groups *rows.NodeSet) {
	if groups.Count == 0 || m.nodesWithValues.IsSmall() {
		return
	}

	var all rows.NodeSet
	m.nodesWithValues.AddTo(&all)
	m.nodesWithValues = index.RunSet{}
	for node := range all.All {
		if groups.Has(node / rows.GroupSize) {
			m.unlistedNodes = m.unlistedNodes.Union(archive.RangeOf(node))
		} else {
			m.nodesWithValues.Add(node)
		}
	}
}
