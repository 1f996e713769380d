package storage

import (
	"math/bits"
	"slices"
	"sort"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The cardinality limits count live series. recentSeriesIndex provides these counts. It holds the
// series that were written in the last hour of log clock. It keeps tallies of series, metrics and
// nodes by the time of their last value or liveness report. Adding up a few tallies gives the
// counts for any timestamp.
//
// The leader uses the index to enforce the limits and to skip redundant liveness reports. Archiving
// uses it to find the idle metrics and nodes. Replicated state does not depend on
// the index, so members may differ slightly. Open rebuilds the index from the file.
const (
	// aliveSeconds is how long a series without new values or reports still counts towards the
	// cardinality limits. With a larger value, replaced pods use up the limits for longer. A
	// smaller value lets the catalogue grow faster.
	aliveSeconds = 3600

	// evictionIntervalMinutes is the interval between the passes that evict series from
	// recentSeriesIndex. A larger value counts backfilled series for longer. A smaller one blocks
	// Apply more often.
	evictionIntervalMinutes = 5
)

// isRecentlyWritten reports whether written is at most aliveSeconds before now. Both are in minutes
// of log clock.
func isRecentlyWritten(written, now int64) bool { return now-written <= aliveSeconds/60 }

// AliveFrom returns the start of the hour before t. A series counts as live at t only if it has a
// value or liveness report from then on. Both times are in Unix seconds.
func AliveFrom(t int64) int64 { return t - aliveSeconds }

// writeOrigin describes the write that a signal belongs to.
type writeOrigin struct {
	sender    federation.SenderKind
	isHistory bool // the write comes from "dmt import"; see Marked.Forget
}

// addsSeries reports whether a signal in the bucket at may add a series to the index. History arrives
// backwards in time, so all its series would count as live, and none could be archived.
func (o writeOrigin) addsSeries(at, clockMs int64) bool {
	return !o.isHistory || at >= AliveFrom(clockMs/1000)
}

// recentSeriesIndex is the index of recently written series.
type recentSeriesIndex struct {
	baseWidth                                                         window.Width
	seriesLastActiveTimes, metricLastActiveTimes, nodeLastActiveTimes index.TimeMultiset
	// indexed by node number / 64; nil for a group with no series in the census
	censusByNodeGroup  []*nodeGroupCensus
	lastEvictionMinute int64 // log clock of the last eviction pass, in minutes

	metricsWithSeries rows.NodeSet // numbers of the metrics that have a series in the index
	openSeriesCounts  openSeriesCounts
	shares            share.Tree // the live and the open items by name, whatever the time of their data

	// lastBackfilledSeries describes the latest backfill: the arrival of a new series with data
	// more than an hour old. The minute field is the log clock at the arrival. The dataTime field
	// is the newest timestamp that was backfilled in that minute.
	lastBackfilledSeries struct{ minute, dataTime int64 }

	lastHistory historyPosition // of the latest signal that was kept out of the index
}

// historyPosition is how far an import has come, at a time of the log clock.
type historyPosition struct {
	name        string
	at, clockMs int64
}

// mayContinue reports whether a running import has not yet moved past a metric. Archiving the metric between
// two slices, which last up to a day, would cost more than their values.
func (p historyPosition) mayContinue(m *metric, clockMs int64) bool {
	isRunning := clockMs-p.clockMs <= time.Minute.Milliseconds()
	return isRunning && m.family.name == p.name && m.liveness.Live.Overlaps(window.Span{From: p.at, To: p.at + int64(window.Day)})
}

// liveSeriesSummary summarises the series of a metric or node that count towards the census.
type liveSeriesSummary struct {
	seriesCount         int
	lastValueOrReportAt int64 // newest value or liveness report of these series; reset when seriesCount drops to 0
}

// nodeGroupCensus summarises the live series of 64 consecutive nodes.
type nodeGroupCensus struct {
	seriesCount int // number of live series of these 64 nodes
	nodes       [rows.GroupSize]liveSeriesSummary
	owners      [rows.GroupSize]share.ID // the name that each live node counts for
}

// metricRecentSeries is the part of recentSeriesIndex that belongs to one metric.
type metricRecentSeries struct {
	liveSeriesSummary
	openSeriesCount int // number of recently written series that have not ended

	seriesByNodeGroup []nodeGroupRecentSeries // sorted by number; empty groups are removed
}

// nodeGroupRecentSeries holds a metric's recently written series for one group of 64 consecutive
// nodes.
type nodeGroupRecentSeries struct {
	number   uint32 // node number / 64
	nodeMask uint64
	series   []recentSeries // one element per set bit of nodeMask
}

func (g *nodeGroupRecentSeries) indexOfNode(slot uint32) int {
	return bits.OnesCount64(g.nodeMask & (1<<slot - 1))
}

type recentSeries struct {
	rows.LiveSpan   // the series' newest period of liveness; LiveSpan.Reported is unused here
	lastWriteMinute int32
	hasValues       bool                  // false for a series with only reports, which the census omits
	origin          federation.SenderKind // of its last point
	history         arrivalHistory
}

func (s *recentSeries) hasNotEnded() bool { return s.Signal != rows.SignalEnd }

func (s *recentSeries) isCountedInCensus() bool { return s.hasValues && s.hasNotEnded() }

// findGroup returns the position at which a group of nodes is or belongs, and the group or nil.
func (a *metricRecentSeries) findGroup(number uint32) (int, *nodeGroupRecentSeries) {
	groups := a.seriesByNodeGroup
	if len(groups) > 0 { // a metric of all nodes has consecutive groups
		if i := number - groups[0].number; i < uint32(len(groups)) && groups[i].number == number {
			return int(i), &groups[i]
		}
	}
	i := sort.Search(len(groups), func(i int) bool { return groups[i].number >= number })
	if i == len(groups) || groups[i].number != number {
		return i, nil
	}
	return i, &groups[i]
}

// find returns the node's series if it was written recently, or else nil.
func (a *metricRecentSeries) find(node uint32) *recentSeries {
	_, g := a.findGroup(node / rows.GroupSize)
	slot := node % rows.GroupSize
	if g == nil || g.nodeMask&(1<<slot) == 0 {
		return nil
	}
	return &g.series[g.indexOfNode(slot)]
}

// insert adds the series of a node, which must not be present yet.
func (a *metricRecentSeries) insert(node uint32, span rows.LiveSpan) *recentSeries {
	i, g := a.findGroup(node / rows.GroupSize)
	if g == nil {
		a.seriesByNodeGroup = slices.Insert(a.seriesByNodeGroup, i, nodeGroupRecentSeries{number: node / rows.GroupSize})
		g = &a.seriesByNodeGroup[i]
	}
	slot := node % rows.GroupSize
	at := g.indexOfNode(slot)
	g.nodeMask, g.series = g.nodeMask|1<<slot, slices.Insert(g.series, at, recentSeries{LiveSpan: span})
	return &g.series[at]
}

// recordWrite records that a series was written at the given minute of log clock. If the series is
// already in the index, the span argument must be a single bucket. The series' newest live span is
// then extended or replaced, as in addLivenessSignal.
func (x *recentSeriesIndex) recordWrite(m *metric, node uint32, span rows.LiveSpan, minute int64, origin federation.SenderKind) {
	s := m.recentSeries.find(node)
	wasTracked := s != nil && s.hasNotEnded()
	if s == nil {
		s = m.recentSeries.insert(node, span)
		m.family.list.recentlyWritten.Add(m.positionInList)
		x.metricsWithSeries.Add(m.number)
	} else {
		s.recordPoint(span.Last, span.Signal, x.baseWidth)
	}
	s.origin = origin

	before, at := *s, span.Last
	s.lastWriteMinute, s.hasValues = int32(minute), s.hasValues || m.nodesWithValues.Has(node)
	switch {
	case at < s.First && isWithinLiveGap(at, s.First, x.baseWidth):
		s.First = at
	case at == s.Last:
		s.Signal = max(s.Signal, span.Signal)
	case at < s.Last, span.Signal == rows.SignalEnd && s.Signal == rows.SignalEnd:
	case isWithinLiveGap(s.Last, at, x.baseWidth):
		s.Last, s.Signal = at, span.Signal
	default:
		s.LiveSpan = span
	}
	switch {
	case s.hasNotEnded() && !wasTracked:
		x.openSeriesCounts.add(&x.shares, m, node)
	case wasTracked && !s.hasNotEnded():
		x.openSeriesCounts.remove(&x.shares, m, node)
	}
	switch {
	case before.isCountedInCensus() && s.isCountedInCensus():
		if s.Last != before.Last {
			x.seriesLastActiveTimes.Replace(before.Last, s.Last)
			x.advanceLastActiveTime(m, node, s.Last)
		}
	case before.isCountedInCensus():
		x.removeFromCensus(m, node, before.Last)
	case s.isCountedInCensus():
		x.addToCensus(m, node, s.Last)
		if b := &x.lastBackfilledSeries; s.Last < AliveFrom(minute*60) && (minute > b.minute || minute == b.minute && s.Last > b.dataTime) {
			b.minute, b.dataTime = minute, s.Last
		}
	}
}

// restoreFromRow adds the recently written series of a stored liveness row to the index.
func (x *recentSeriesIndex) restoreFromRow(m *metric, group uint32, row *rows.LivenessRow, now int64) {
	for slot := range rows.SetBits(row.Present) {
		s := &row.Series[slot]
		node := group*rows.GroupSize + uint32(slot)
		if isRecentlyWritten(s.WrittenMinute, now) {
			x.recordWrite(m, node, s.Spans[len(s.Spans)-1], s.WrittenMinute, federation.SenderUnknown)
		}
	}
}

// addToCensus adds a series to the census counts.
func (x *recentSeriesIndex) addToCensus(m *metric, node uint32, last int64) {
	x.seriesLastActiveTimes.Add(last, 1)
	x.shares.Add(share.LiveSeries, m.family.name)
	group := node / rows.GroupSize
	if more := int(group) + 1 - len(x.censusByNodeGroup); more > 0 {
		x.censusByNodeGroup = append(x.censusByNodeGroup, make([]*nodeGroupCensus, more)...)
	}
	if x.censusByNodeGroup[group] == nil {
		x.censusByNodeGroup[group] = new(nodeGroupCensus)
	}
	x.censusByNodeGroup[group].seriesCount++
	if n := x.liveSeriesOfNode(node); n.seriesCount == 0 {
		n.lastValueOrReportAt = last
		x.nodeLastActiveTimes.Add(last, 1)
		x.censusByNodeGroup[group].owners[node%rows.GroupSize] = x.shares.Add(share.LiveNodes, m.family.name)
	}
	if a := &m.recentSeries; a.seriesCount == 0 {
		a.lastValueOrReportAt = last
		x.metricLastActiveTimes.Add(last, 1)
		x.shares.Add(share.LiveMetrics, m.family.name)
	}
	x.liveSeriesOfNode(node).seriesCount++
	m.recentSeries.seriesCount++
	x.advanceLastActiveTime(m, node, last)
}

// liveSeriesOfNode returns the summary of a node's live series. Summaries are allocated for 64
// consecutive nodes at a time, so one of those nodes must have a live series.
func (x *recentSeriesIndex) liveSeriesOfNode(n uint32) *liveSeriesSummary {
	return &x.censusByNodeGroup[n/rows.GroupSize].nodes[n%rows.GroupSize]
}

// advanceLastActiveTime records that a live metric and a live node were active at the given time.
// It never moves their last active times back.
func (x *recentSeriesIndex) advanceLastActiveTime(m *metric, node uint32, last int64) {
	if n := x.liveSeriesOfNode(node); last > n.lastValueOrReportAt {
		x.nodeLastActiveTimes.Replace(n.lastValueOrReportAt, last)
		n.lastValueOrReportAt = last
	}
	if a := &m.recentSeries; last > a.lastValueOrReportAt {
		x.metricLastActiveTimes.Replace(a.lastValueOrReportAt, last)
		a.lastValueOrReportAt = last
	}
}

// removeFromCensus removes a series from the census counts.
func (x *recentSeriesIndex) removeFromCensus(m *metric, node uint32, last int64) {
	name := x.shares.Find(m.family.name)
	x.shares.Remove(share.LiveSeries, name)
	x.seriesLastActiveTimes.Add(last, -1)
	group := node / rows.GroupSize
	n, a := x.liveSeriesOfNode(node), &m.recentSeries
	if n.seriesCount--; n.seriesCount == 0 {
		x.nodeLastActiveTimes.Add(n.lastValueOrReportAt, -1)
		x.shares.Remove(share.LiveNodes, x.censusByNodeGroup[group].owners[node%rows.GroupSize])
	}
	if x.censusByNodeGroup[group].seriesCount--; x.censusByNodeGroup[group].seriesCount == 0 {
		x.censusByNodeGroup[group] = nil
	}
	if a.seriesCount--; a.seriesCount > 0 {
		return
	}
	x.shares.Remove(share.LiveMetrics, name)
	x.metricLastActiveTimes.Add(a.lastValueOrReportAt, -1)
}

// removeSeries removes a metric's series for the nodes in mask, within one group of 64 nodes.
func (x *recentSeriesIndex) removeSeries(m *metric, group uint32, mask uint64) {
	at, g := m.recentSeries.findGroup(group)
	if g == nil || g.nodeMask&mask == 0 {
		return
	}
	var remaining []recentSeries
	for slot := range rows.SetBits(g.nodeMask) {
		s, node := g.series[g.indexOfNode(uint32(slot))], group*rows.GroupSize+uint32(slot)
		if mask&(1<<slot) == 0 {
			remaining = append(remaining, s)
			continue
		}
		if s.hasNotEnded() {
			x.openSeriesCounts.remove(&x.shares, m, node)
		}
		if s.isCountedInCensus() {
			x.removeFromCensus(m, node, s.Last)
		}
	}
	g.nodeMask &^= mask
	g.series = remaining
	if g.nodeMask == 0 {
		m.recentSeries.seriesByNodeGroup = slices.Delete(m.recentSeries.seriesByNodeGroup, at, at+1)
	}
	if len(m.recentSeries.seriesByNodeGroup) == 0 {
		m.recentSeries.seriesByNodeGroup = nil // release the memory of the empty list
		m.family.list.recentlyWritten.Remove(m.positionInList)
		x.metricsWithSeries.Remove(m.number)
	}
}

// evictInactiveSeries removes the series that were not written in the last hour, if a pass is due.
func (c *catalogue) evictInactiveSeries(clockMs int64) {
	x, now := &c.recentSeries, clockMs/60_000
	if since := now - x.lastEvictionMinute; 0 <= since && since < evictionIntervalMinutes {
		return
	}
	x.lastEvictionMinute = now
	for _, n := range x.metricsWithSeries.AppendTo(nil) {
		m := c.metricsByNumber[n]
		for _, g := range slices.Backward(m.recentSeries.seriesByNodeGroup) { // removing a group moves the later ones
			var old uint64
			for slot := range rows.SetBits(g.nodeMask) {
				s := &g.series[g.indexOfNode(uint32(slot))]
				s.lastWriteMinute = min(s.lastWriteMinute, int32(now)) // the clock may have been rewound
				if !isRecentlyWritten(int64(s.lastWriteMinute), now) {
					old |= 1 << slot
				}
			}
			x.removeSeries(m, g.number, old)
		}
	}
}

// openSeriesCounts counts the recently written series that have not ended, with or without values.
type openSeriesCounts struct {
	seriesCount, metricCount, nodeCount int
	// byNodeGroup counts the series of 64 consecutive nodes, which usually send together. Empty groups are removed.
	byNodeGroup map[uint32]*[rows.GroupSize]openNode
}

// openNode is zero for a node without open series.
type openNode struct {
	seriesCount int32
	owner       share.ID // the name that the node counts for
}

// ofNode returns the number of open series of a node.
func (t *openSeriesCounts) ofNode(node uint32) int {
	if g := t.byNodeGroup[node/rows.GroupSize]; g != nil {
		return int(g[node%rows.GroupSize].seriesCount)
	}
	return 0
}

func (t *openSeriesCounts) hasNode(node uint32) bool { return t.ofNode(node) > 0 }

func (t *openSeriesCounts) add(shares *share.Tree, m *metric, node uint32) {
	if t.byNodeGroup == nil {
		t.byNodeGroup = make(map[uint32]*[rows.GroupSize]openNode)
	}
	g := t.byNodeGroup[node/rows.GroupSize]
	if g == nil {
		g = new([rows.GroupSize]openNode)
		t.byNodeGroup[node/rows.GroupSize] = g
	}

	t.seriesCount++
	shares.Add(share.OpenSeries, m.family.name)

	n := &g[node%rows.GroupSize]
	if n.seriesCount++; n.seriesCount == 1 {
		t.nodeCount++
		n.owner = shares.Add(share.OpenNodes, m.family.name)
	}

	if m.recentSeries.openSeriesCount++; m.recentSeries.openSeriesCount == 1 {
		t.metricCount++
		shares.Add(share.OpenMetrics, m.family.name)
	}
}

func (t *openSeriesCounts) remove(shares *share.Tree, m *metric, node uint32) {
	name := shares.Find(m.family.name)
	t.seriesCount--
	shares.Remove(share.OpenSeries, name)

	g := t.byNodeGroup[node/rows.GroupSize]
	n := &g[node%rows.GroupSize]
	if n.seriesCount--; n.seriesCount == 0 {
		t.nodeCount--
		shares.Remove(share.OpenNodes, n.owner)
		n.owner = 0
		if *g == [rows.GroupSize]openNode{} {
			delete(t.byNodeGroup, node/rows.GroupSize)
		}
	}

	if m.recentSeries.openSeriesCount--; m.recentSeries.openSeriesCount == 0 {
		t.metricCount--
		shares.Remove(share.OpenMetrics, name)
	}
}
