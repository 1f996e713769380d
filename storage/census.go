package storage

import (
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The cardinality limits count live series. recentSeriesIndex holds the series that were written in
// the last hour of log clock. It counts them, their metrics and their nodes by the time of their
// last value or report, so the census for any data time is a short sum.
//
// The leader uses the index for admission and for NeededReports. Readers use it to find the
// liveness rows of series without values. Replicated state does not depend on it, and members may
// differ slightly. Open rebuilds it from the file.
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

// Census holds the counts that the cardinality limits apply to.
//
// A series, which is a pair of a metric and a node, is alive if it has had values, has not
// ended, and had a value or report in the last hour that has not expired. A metric or node is
// alive while it has such a series. When a series ends, its metric and node may count for up
// to an hour more if they have other series that are silent.
type Census struct {
	Producers int // excludes the producers of idempotency keys; expired producers may count for another hour
	Metrics   int // live metrics
	Nodes     int // live nodes
	Series    int // live series
}

// Census returns the current counts. For an hour after a backfill has added a series, it returns
// CensusAt for the time of that backfill, so that status and alarms show a limit that rejects old
// data.
func (db *DB) Census() Census {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.census()
}

// CensusAt returns the counts against which a new series with data from time t, in Unix seconds, is
// admitted. They cover the series that were written in the last hour of log clock, have not ended,
// and had a value or report no more than an hour before t. The counts never rise with t.
func (db *DB) CensusAt(t int64) Census {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.censusAt(t)
}

func (db *DB) census() Census { return db.censusAt(db.censusDataTime()) }

// censusDataTime returns the time that Census passes to CensusAt: the data time of a recent
// backfill, or else window.MaxTime.
func (db *DB) censusDataTime() int64 {
	if b := db.catalogue.recentSeries.lastBackfill; b.minute != 0 && isRecentlyWritten(b.minute, db.appliedState.clockMs/60_000) {
		return b.dataTime
	}
	return window.MaxTime
}

func (db *DB) censusAt(t int64) Census {
	a, from := &db.catalogue.recentSeries, db.oldestTimeCountedAsLive(t)
	return Census{
		Producers: len(db.producers) - db.idempotencyProducerCount,
		Metrics:   a.metricLastActiveTimes.countSince(from), Nodes: a.nodeLastActiveTimes.countSince(from), Series: a.seriesLastActiveTimes.countSince(from),
	}
}

// AliveFrom returns the oldest time of a last value or report for which a series is still alive at
// time t. Both are in Unix seconds.
func AliveFrom(t int64) int64 { return t - aliveSeconds }

func (db *DB) oldestTimeCountedAsLive(t int64) int64 {
	return max(AliveFrom(min(t, db.appliedState.clockMs/1000)), db.appliedState.livenessEventClock().retentionCutoff)
}

// Labelled returns how many of the metrics that Census counts have the name.
func (db *DB) Labelled(name string) int {
	db.mu.RLock()
	t := db.censusDataTime()
	db.mu.RUnlock()
	return db.LabelledAt(name, t)
}

// LabelledAt returns how many of the metrics that CensusAt counts have the name.
func (db *DB) LabelledAt(name string, t int64) int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if counts := db.catalogue.recentSeries.lastActiveTimesByName[name]; counts != nil {
		return counts.countSince(db.oldestTimeCountedAsLive(t))
	}
	return 0
}

// MostLabelled returns the name with the most metrics among those that Census counts.
func (db *DB) MostLabelled() (name string, metrics int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	from := db.oldestTimeCountedAsLive(db.censusDataTime())
	for n, counts := range db.catalogue.recentSeries.lastActiveTimesByName {
		if count := counts.countSince(from); count > metrics || count == metrics && n < name {
			name, metrics = n, count
		}
	}
	return name, metrics
}

// recentSeriesIndex is the index of recently written series. DB.mu guards it.
type recentSeriesIndex struct {
	baseWidth                                                         window.Width
	seriesLastActiveTimes, metricLastActiveTimes, nodeLastActiveTimes timeMultiset
	// times of the last value or report of the live metrics, per name
	lastActiveTimesByName map[string]*timeMultiset
	// indexed by node number / 64; nil for a group with no series in the census
	activityByNodeGroup []*nodeGroupActivity
	lastEvictionMinute  int64 // log clock of the last eviction pass, in minutes

	unendedCounts unendedSeriesCounts
	metricsByNode livenessIndex

	// lastBackfill describes the latest arrival of a series whose data was more than an hour old.
	// minute is the log clock at its arrival, in minutes. dataTime is the newest timestamp of such
	// data within that minute.
	lastBackfill struct{ minute, dataTime int64 }
}

// seriesActivity summarises the series of a metric or node that count towards the census.
type seriesActivity struct {
	seriesCount         int
	lastValueOrReportAt int64 // time of the newest value or report since seriesCount was last 0
}

// nodeGroupActivity holds the activity of 64 consecutive nodes.
type nodeGroupActivity struct {
	seriesCount int // number of the group's series that the census counts
	nodes       [rows.GroupSize]seriesActivity
}

// metricActivity is the part of recentSeriesIndex that belongs to one metric.
type metricActivity struct {
	seriesActivity
	unendedSeriesCount   int // number of recently written series that have not ended
	valuelessSeriesCount int // number of recently written series that never had a value
	// the name's entry in lastActiveTimesByName; nil if the census counts no series of the metric
	nameLastActiveTimes *timeMultiset
	seriesByNodeGroup   map[uint32]*recentSeriesGroup // keyed by node number / 64; empty groups are removed
}

// recentSeriesGroup holds a metric's recently written series for one group of 64 consecutive nodes.
type recentSeriesGroup struct {
	nodeMask uint64
	series   []recentSeries // one element per set bit of nodeMask
}

func (g *recentSeriesGroup) indexOfNode(slot uint32) int {
	return bits.OnesCount64(g.nodeMask & (1<<slot - 1))
}

type recentSeries struct {
	rows.LiveSpan   // the newest span in which the series was live; its Reported field is not maintained
	lastWriteMinute int32
	hasValues       bool // false for a series with only reports, which the census omits
}

func (s *recentSeries) isUnended() bool { return s.Signal != rows.SignalEnd }

func (s *recentSeries) countsInCensus() bool { return s.hasValues && s.isUnended() }

// find returns the node's series if it was written recently, or else nil.
func (a *metricActivity) find(node uint32) *recentSeries {
	g, slot := a.seriesByNodeGroup[node/rows.GroupSize], node%rows.GroupSize
	if g == nil || g.nodeMask&(1<<slot) == 0 {
		return nil
	}
	return &g.series[g.indexOfNode(slot)]
}

// insert adds the series of a node, which must not be present yet.
func (a *metricActivity) insert(node uint32, span rows.LiveSpan) *recentSeries {
	g, slot := a.seriesByNodeGroup[node/rows.GroupSize], node%rows.GroupSize
	if g == nil {
		if a.seriesByNodeGroup == nil {
			a.seriesByNodeGroup = make(map[uint32]*recentSeriesGroup)
		}
		g = new(recentSeriesGroup)
		a.seriesByNodeGroup[node/rows.GroupSize] = g
	}
	at := g.indexOfNode(slot)
	g.nodeMask, g.series = g.nodeMask|1<<slot, slices.Insert(g.series, at, recentSeries{LiveSpan: span})
	return &g.series[at]
}

// recordWrite records that a series was written at the given minute of log clock. If the series is
// already in the index, span must be a single bucket, which is merged into the series' newest live
// span by the rules of addLivenessSignal.
func (x *recentSeriesIndex) recordWrite(m *metric, node uint32, span rows.LiveSpan, minute int64) {
	s := m.activity.find(node)
	wasTracked := s != nil && s.isUnended()
	if s == nil {
		s = m.activity.insert(node, span)
		m.activity.valuelessSeriesCount++
		m.family.livenessNodeGroups.add(node / rows.GroupSize)
		x.metricsByNode.add(node, m.number)
	}
	before, at := *s, span.Last
	s.lastWriteMinute, s.hasValues = int32(minute), s.hasValues || m.nodesWithValues.has(node)
	if s.hasValues && !before.hasValues {
		m.activity.valuelessSeriesCount--
	}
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
	case s.isUnended() && !wasTracked:
		x.unendedCounts.add(m, node)
	case wasTracked && !s.isUnended():
		x.unendedCounts.remove(m, node)
	}
	switch {
	case before.countsInCensus() && s.countsInCensus():
		if s.Last != before.Last {
			x.seriesLastActiveTimes.replaceTime(before.Last, s.Last)
			x.advanceLastActiveTime(m, node, s.Last)
		}
	case before.countsInCensus():
		x.removeFromCensus(m, node, before.Last)
	case s.countsInCensus():
		x.addToCensus(m, node, s.Last)
		if b := &x.lastBackfill; s.Last < AliveFrom(minute*60) && (minute > b.minute || minute == b.minute && s.Last > b.dataTime) {
			b.minute, b.dataTime = minute, s.Last
		}
	}
}

// restoreFromRow adds the recently written series of a stored liveness row to the index.
func (x *recentSeriesIndex) restoreFromRow(m *metric, group uint32, row *rows.LivenessRow, now int64) {
	m.family.livenessNodeGroups.add(group)
	for slot := range rows.SetBits(row.Present) {
		if s, node := &row.Series[slot], group*rows.GroupSize+uint32(slot); isRecentlyWritten(s.WrittenMinute, now) {
			x.recordWrite(m, node, s.Spans[len(s.Spans)-1], s.WrittenMinute)
		} else if !m.nodesWithValues.has(node) {
			m.livenessOnlyNodeGroups.add(group)
		}
	}
}

// addToCensus adds a series to the census counts.
func (x *recentSeriesIndex) addToCensus(m *metric, node uint32, last int64) {
	x.seriesLastActiveTimes.add(last, 1)
	group := node / rows.GroupSize
	if more := int(group) + 1 - len(x.activityByNodeGroup); more > 0 {
		x.activityByNodeGroup = append(x.activityByNodeGroup, make([]*nodeGroupActivity, more)...)
	}
	if x.activityByNodeGroup[group] == nil {
		x.activityByNodeGroup[group] = new(nodeGroupActivity)
	}
	x.activityByNodeGroup[group].seriesCount++
	if n := x.nodeActivity(node); n.seriesCount == 0 {
		n.lastValueOrReportAt = last
		x.nodeLastActiveTimes.add(last, 1)
	}
	if a := &m.activity; a.seriesCount == 0 {
		if a.nameLastActiveTimes = x.lastActiveTimesByName[metricName(m)]; a.nameLastActiveTimes == nil {
			a.nameLastActiveTimes = new(timeMultiset)
			x.setLastActiveTimesOfName(metricName(m), a.nameLastActiveTimes)
		}
		a.lastValueOrReportAt = last
		a.nameLastActiveTimes.add(last, 1)
		x.metricLastActiveTimes.add(last, 1)
	}
	x.nodeActivity(node).seriesCount++
	m.activity.seriesCount++
	x.advanceLastActiveTime(m, node, last)
}

// nodeActivity returns the activity of a node. The census must count at least one series in the
// node's group of 64.
func (x *recentSeriesIndex) nodeActivity(n uint32) *seriesActivity {
	return &x.activityByNodeGroup[n/rows.GroupSize].nodes[n%rows.GroupSize]
}

func (x *recentSeriesIndex) setLastActiveTimesOfName(name string, counts *timeMultiset) {
	if x.lastActiveTimesByName == nil {
		x.lastActiveTimesByName = make(map[string]*timeMultiset)
	}
	x.lastActiveTimesByName[name] = counts
}

// advanceLastActiveTime updates the time of the last value or report of a metric and a node that
// the census counts.
func (x *recentSeriesIndex) advanceLastActiveTime(m *metric, node uint32, last int64) {
	if n := x.nodeActivity(node); last > n.lastValueOrReportAt {
		x.nodeLastActiveTimes.replaceTime(n.lastValueOrReportAt, last)
		n.lastValueOrReportAt = last
	}
	if a := &m.activity; last > a.lastValueOrReportAt {
		x.metricLastActiveTimes.replaceTime(a.lastValueOrReportAt, last)
		a.nameLastActiveTimes.replaceTime(a.lastValueOrReportAt, last)
		a.lastValueOrReportAt = last
	}
}

// removeFromCensus removes a series from the census counts.
func (x *recentSeriesIndex) removeFromCensus(m *metric, node uint32, last int64) {
	x.seriesLastActiveTimes.add(last, -1)
	n, a := x.nodeActivity(node), &m.activity
	if n.seriesCount--; n.seriesCount == 0 {
		x.nodeLastActiveTimes.add(n.lastValueOrReportAt, -1)
	}
	group := node / rows.GroupSize
	if x.activityByNodeGroup[group].seriesCount--; x.activityByNodeGroup[group].seriesCount == 0 {
		x.activityByNodeGroup[group] = nil
	}
	if a.seriesCount--; a.seriesCount > 0 {
		return
	}
	x.metricLastActiveTimes.add(a.lastValueOrReportAt, -1)
	if a.nameLastActiveTimes.add(a.lastValueOrReportAt, -1); len(a.nameLastActiveTimes.pages) == 0 {
		delete(x.lastActiveTimesByName, metricName(m))
	}
	a.nameLastActiveTimes = nil
}

// removeSeries removes a metric's series for the nodes in mask, within one group of 64 nodes.
func (x *recentSeriesIndex) removeSeries(m *metric, group uint32, mask uint64) {
	g := m.activity.seriesByNodeGroup[group]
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
		if !s.hasValues { // remember the group, so that readers still find the liveness row
			m.activity.valuelessSeriesCount--
			m.livenessOnlyNodeGroups.add(group)
		}
		if s.isUnended() {
			x.unendedCounts.remove(m, node)
		}
		if s.countsInCensus() {
			x.removeFromCensus(m, node, s.Last)
		}
	}
	if g.nodeMask, g.series = g.nodeMask&^mask, remaining; g.nodeMask == 0 {
		delete(m.activity.seriesByNodeGroup, group)
	}
	if len(m.activity.seriesByNodeGroup) == 0 {
		m.activity.seriesByNodeGroup = nil // an empty map would keep its memory
	}
}

// evictInactiveSeries removes the series that were not written in the last hour, if a pass is due.
// DB.mu is held.
func (db *DB) evictInactiveSeries() {
	x, now := &db.catalogue.recentSeries, db.appliedState.clockMs/60_000
	if since := now - x.lastEvictionMinute; 0 <= since && since < evictionIntervalMinutes {
		return
	}
	x.lastEvictionMinute = now
	for _, m := range db.catalogue.metrics {
		for number, g := range m.activity.seriesByNodeGroup {
			var old uint64
			for slot := range rows.SetBits(g.nodeMask) {
				s := &g.series[g.indexOfNode(uint32(slot))]
				s.lastWriteMinute = min(s.lastWriteMinute, int32(now)) // the clock may have been rewound
				if !isRecentlyWritten(int64(s.lastWriteMinute), now) {
					old |= 1 << slot
				}
			}
			x.removeSeries(m, number, old)
		}
	}
	x.metricsByNode.evict(now, x.unendedCounts.hasNode)
}

// The Census omits series that never had a value, so that they cannot displace series with values.
// A liveness report that would add such a series is checked against a second set of counts, which
// Tracked returns. These counts include every series in recentSeriesIndex that has not ended, with
// or without values. Like the census, they are not replicated.

// Tracked counts the series that were written in about the last hour of log clock and have
// not ended, with or without values, and their metrics and nodes.
type Tracked struct{ Metrics, Nodes, Series int }

// Tracked returns the counts against which reports of new series are admitted.
func (db *DB) Tracked() Tracked {
	db.mu.RLock()
	defer db.mu.RUnlock()
	t := &db.catalogue.recentSeries.unendedCounts
	return Tracked{Metrics: t.metricCount, Nodes: len(t.seriesCountByNode), Series: t.seriesCount}
}

// TrackedLabelled returns how many of the metrics that Tracked counts have the name of a metric.
func (db *DB) TrackedLabelled(metric window.Metric) int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if f := db.catalogue.familiesByName[metric.Name()]; f != nil {
		return f.unendedMetricCount
	}
	return 0
}

// Tracks reports whether Tracked counts a metric, a node and their series. All three are true
// for a series that ever had values, because the limits always accept it.
func (db *DB) Tracks(metricName, nodeID string) (metric, node, series bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	m := db.catalogue.metricsByName[metricName]
	n, named := db.catalogue.nodeNumber(nodeID)
	if m != nil && named {
		if s := m.activity.find(n); s != nil && s.isUnended() || m.nodesWithValues.has(n) {
			return true, true, true
		}
	}
	return m != nil && m.activity.unendedSeriesCount > 0, named && db.catalogue.recentSeries.unendedCounts.hasNode(n), false
}

// unendedSeriesCounts counts the recently written series that have not ended, with or without values.
// DB.mu guards it.
type unendedSeriesCounts struct {
	seriesCount, metricCount int
	seriesCountByNode        map[uint32]int32 // zero counts are removed
}

func (t *unendedSeriesCounts) hasNode(node uint32) bool { return t.seriesCountByNode[node] > 0 }

func (t *unendedSeriesCounts) add(m *metric, node uint32) {
	if t.seriesCountByNode == nil {
		t.seriesCountByNode = make(map[uint32]int32)
	}
	t.seriesCount++
	t.seriesCountByNode[node]++
	if m.activity.unendedSeriesCount++; m.activity.unendedSeriesCount == 1 {
		t.metricCount++
		m.family.unendedMetricCount++
	}
}

func (t *unendedSeriesCounts) remove(m *metric, node uint32) {
	t.seriesCount--
	if t.seriesCountByNode[node]--; t.seriesCountByNode[node] == 0 {
		delete(t.seriesCountByNode, node)
	}
	if m.activity.unendedSeriesCount--; m.activity.unendedSeriesCount == 0 {
		t.metricCount--
		m.family.unendedMetricCount--
	}
}

// timePageBits makes a page of timeMultiset cover 4.5 hours. Two years then have about as many
// pages as a page has buckets of 10 s, which minimises the cost of an operation.
const timePageBits = 14

// timeMultiset is a multiset of times in seconds. It has two levels, so that a backfill with
// many distinct times stays cheap in any order. The zero value is empty.
type timeMultiset struct {
	pages []timeMultisetPage // sorted by number; empty pages are removed
}

type timeMultisetPage struct {
	pageNumber int64 // time >> timePageBits
	numTimes   int
	times      []timeCount // sorted by time; zero counts are removed
}

type timeCount struct {
	time  int64
	count int
}

// add changes the count of t by n. The count must not become negative.
func (c *timeMultiset) add(t int64, n int) {
	// Search from the end, because the times of live data are the latest ones.
	i := len(c.pages)
	for i > 0 && c.pages[i-1].pageNumber >= t>>timePageBits {
		i--
	}
	if i == len(c.pages) || c.pages[i].pageNumber != t>>timePageBits {
		c.pages = slices.Insert(c.pages, i, timeMultisetPage{pageNumber: t >> timePageBits})
	}
	p := &c.pages[i]
	if p.numTimes += n; p.numTimes == 0 {
		c.pages = slices.Delete(c.pages, i, i+1)
		return
	}
	j := len(p.times)
	for j > 0 && p.times[j-1].time >= t {
		j--
	}
	if j == len(p.times) || p.times[j].time != t {
		p.times = slices.Insert(p.times, j, timeCount{time: t})
	}
	if p.times[j].count += n; p.times[j].count == 0 {
		p.times = slices.Delete(p.times, j, j+1)
	}
}

// replaceTime replaces one occurrence of from with to.
func (c *timeMultiset) replaceTime(from, to int64) {
	c.add(to, 1)
	c.add(from, -1)
}

// countSince returns how many times are at or after t.
func (c *timeMultiset) countSince(t int64) (n int) {
	for _, p := range slices.Backward(c.pages) {
		if p.pageNumber > t>>timePageBits {
			n += p.numTimes
			continue
		}
		for i := len(p.times) - 1; i >= 0 && p.times[i].time >= t; i-- {
			n += p.times[i].count
		}
		break
	}
	return n
}
