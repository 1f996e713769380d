package storage

import (
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The cardinality limits count live series. activeIndex holds the series that were written in the
// last hour of log clock. It counts them, their metrics and their nodes by the time of their last
// value or report, so the census for any data time is a short sum.
//
// The leader uses the index for admission and for NeededReports. Readers use it to find the
// liveness rows of series without values. Replicated state does not depend on it, and members may
// differ slightly. Open rebuilds it from the file.
const (
	// aliveSeconds is how long a silent series counts towards the limits. With a larger value,
	// replaced pods use up the limits for longer. A smaller one lets the catalogue grow faster.
	aliveSeconds = 3600

	// evictMinutes is the interval of the pass that evicts series from the index. A larger
	// value counts backfilled series for longer. A smaller one blocks Apply more often.
	evictMinutes = 5
)

// isRecent reports whether written is at most aliveSeconds before now. Both are in minutes of log
// clock.
func isRecent(written, now int64) bool { return now-written <= aliveSeconds/60 }

// Census holds the counts that the cardinality limits apply to.
//
// A series, which is a pair of a metric and a node, is alive if it has had values, has not
// ended, and had a value or report in the last hour that has not expired. A metric or node is
// alive while it has such a series. When a series ends, its metric and node may count for up
// to an hour more if they have other series that are silent.
type Census struct {
	Producers int // excludes producers shared by requests; expired ones may count for another hour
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

func (db *DB) census() Census { return db.censusAt(db.censusTime()) }

// censusTime returns the data time for which Census counts.
func (db *DB) censusTime() int64 {
	if b := db.catalogue.activeIndex.backfill; b.minute != 0 && isRecent(b.minute, db.liveState.clockMs/60_000) {
		return b.at
	}
	return window.MaxTime
}

func (db *DB) censusAt(t int64) Census {
	a, from := &db.catalogue.activeIndex, db.aliveFrom(t)
	return Census{
		Producers: len(db.producers) - db.sharedProducers,
		Metrics:   a.metrics.countSince(from), Nodes: a.nodes.countSince(from), Series: a.series.countSince(from),
	}
}

// AliveFrom returns the oldest time of a last value or report for which a series is still alive at
// time t. Both are in Unix seconds.
func AliveFrom(t int64) int64 { return t - aliveSeconds }

func (db *DB) aliveFrom(t int64) int64 {
	return max(AliveFrom(min(t, db.liveState.clockMs/1000)), db.liveState.livenessStamp().cutoff)
}

// Labelled returns how many of the metrics that Census counts have the name.
func (db *DB) Labelled(name string) int {
	db.mu.RLock()
	t := db.censusTime()
	db.mu.RUnlock()
	return db.LabelledAt(name, t)
}

// LabelledAt returns how many of the metrics that CensusAt counts have the name.
func (db *DB) LabelledAt(name string, t int64) int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if counts := db.catalogue.activeIndex.byName[name]; counts != nil {
		return counts.countSince(db.aliveFrom(t))
	}
	return 0
}

// MostLabelled returns the name with the most metrics among those that Census counts.
func (db *DB) MostLabelled() (name string, metrics int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	from := db.aliveFrom(db.censusTime())
	for n, counts := range db.catalogue.activeIndex.byName {
		if count := counts.countSince(from); count > metrics || count == metrics && n < name {
			name, metrics = n, count
		}
	}
	return name, metrics
}

// activeIndex is the index of recently written series. DB.mu guards it.
type activeIndex struct {
	base                   window.Width
	series, metrics, nodes timeCounts
	byName                 map[string]*timeCounts // live metrics per metric name
	byNode                 []*nodeActivity        // indexed by node number / 64; nil for a group without counted series
	evictedMinute          int64                  // log clock of the last eviction pass, in minutes

	tracked       trackedCounts
	metricsByNode livenessIndex

	// backfill is the last minute of log clock in which a series was counted with data
	// older than an hour, and the newest time of such data in that minute.
	backfill struct{ minute, at int64 }
}

// activity summarises the series of a metric or node that count towards the census.
type activity struct {
	series     int
	lastSignal int64 // time of the newest value or report since series was last 0
}

// nodeActivity holds the activity of 64 consecutive nodes.
type nodeActivity struct {
	series int // counted series of all nodes in the group
	nodes  [rows.GroupSize]activity
}

// metricActivity is the part of the index that belongs to one metric.
type metricActivity struct {
	activity
	trackedSeries   int                     // number of tracked series; see trackedCounts
	valuelessSeries int                     // number of active series that never had a value
	nameCounts      *timeCounts             // the metric name's entry in byName; nil without counted series
	groups          map[uint32]*activeGroup // keyed by node number / 64; empty groups are removed
}

// activeGroup holds the active series of a metric among rows.GroupSize nodes.
type activeGroup struct {
	present uint64
	series  []activeSeries // one element per set bit of present
}

func (g *activeGroup) position(slot uint32) int { return bits.OnesCount64(g.present & (1<<slot - 1)) }

type activeSeries struct {
	rows.LiveSpan // the newest live span; its Reported field is not maintained
	writtenMinute int32
	hasValues     bool // false for a series with only reports, which the census omits
}

func (s *activeSeries) isTracked() bool { return s.Signal != rows.SignalEnd }

func (s *activeSeries) isCounted() bool { return s.hasValues && s.isTracked() }

// find returns the active series of a node, or nil.
func (a *metricActivity) find(node uint32) *activeSeries {
	g, slot := a.groups[node/rows.GroupSize], node%rows.GroupSize
	if g == nil || g.present&(1<<slot) == 0 {
		return nil
	}
	return &g.series[g.position(slot)]
}

// insert adds the series of a node, which must not be active.
func (a *metricActivity) insert(node uint32, span rows.LiveSpan) *activeSeries {
	g, slot := a.groups[node/rows.GroupSize], node%rows.GroupSize
	if g == nil {
		if a.groups == nil {
			a.groups = make(map[uint32]*activeGroup)
		}
		g = new(activeGroup)
		a.groups[node/rows.GroupSize] = g
	}
	at := g.position(slot)
	g.present, g.series = g.present|1<<slot, slices.Insert(g.series, at, activeSeries{LiveSpan: span})
	return &g.series[at]
}

// observe records that a series was written at a minute of log clock. If the series is already
// active, span must be a single bucket; its newest span then changes as in addSignal.
func (x *activeIndex) observe(m *metric, node uint32, span rows.LiveSpan, minute int64) {
	s := m.activity.find(node)
	wasTracked := s != nil && s.isTracked()
	if s == nil {
		s = m.activity.insert(node, span)
		m.activity.valuelessSeries++
		m.family.liveGroups.add(node / rows.GroupSize)
		x.metricsByNode.add(node, m.number)
	}
	before, at := *s, span.Last
	s.writtenMinute, s.hasValues = int32(minute), s.hasValues || m.seenNodes.has(node)
	if s.hasValues && !before.hasValues {
		m.activity.valuelessSeries--
	}
	switch {
	case at < s.First && withinLiveGap(at, s.First, x.base):
		s.First = at
	case at == s.Last:
		s.Signal = max(s.Signal, span.Signal)
	case at < s.Last, span.Signal == rows.SignalEnd && s.Signal == rows.SignalEnd:
	case withinLiveGap(s.Last, at, x.base):
		s.Last, s.Signal = at, span.Signal
	default:
		s.LiveSpan = span
	}
	switch {
	case s.isTracked() && !wasTracked:
		x.tracked.add(m, node)
	case wasTracked && !s.isTracked():
		x.tracked.remove(m, node)
	}
	switch {
	case before.isCounted() && s.isCounted():
		if s.Last != before.Last {
			x.series.move(before.Last, s.Last)
			x.advanceLastSignal(m, node, s.Last)
		}
	case before.isCounted():
		x.removeFromCounts(m, node, before.Last)
	case s.isCounted():
		x.addToCounts(m, node, s.Last)
		if b := &x.backfill; s.Last < AliveFrom(minute*60) && (minute > b.minute || minute == b.minute && s.Last > b.at) {
			b.minute, b.at = minute, s.Last
		}
	}
}

// restore adds the recently written series of a stored row.
func (x *activeIndex) restore(m *metric, group uint32, row *rows.LivenessRow, now int64) {
	m.family.liveGroups.add(group)
	for slot := range rows.Slots(row.Present) {
		if s, node := &row.Series[slot], group*rows.GroupSize+uint32(slot); isRecent(s.WrittenMinute, now) {
			x.observe(m, node, s.Spans[len(s.Spans)-1], s.WrittenMinute)
		} else if !m.seenNodes.has(node) {
			m.otherGroups.add(group)
		}
	}
}

// addToCounts adds a series to the census counts.
func (x *activeIndex) addToCounts(m *metric, node uint32, last int64) {
	x.series.add(last, 1)
	group := node / rows.GroupSize
	if more := int(group) + 1 - len(x.byNode); more > 0 {
		x.byNode = append(x.byNode, make([]*nodeActivity, more)...)
	}
	if x.byNode[group] == nil {
		x.byNode[group] = new(nodeActivity)
	}
	x.byNode[group].series++
	if n := x.node(node); n.series == 0 {
		n.lastSignal = last
		x.nodes.add(last, 1)
	}
	if a := &m.activity; a.series == 0 {
		if a.nameCounts = x.byName[nameOf(m)]; a.nameCounts == nil {
			a.nameCounts = new(timeCounts)
			x.setName(nameOf(m), a.nameCounts)
		}
		a.lastSignal = last
		a.nameCounts.add(last, 1)
		x.metrics.add(last, 1)
	}
	x.node(node).series++
	m.activity.series++
	x.advanceLastSignal(m, node, last)
}

// node returns the activity of a node whose group has a counted series.
func (x *activeIndex) node(n uint32) *activity {
	return &x.byNode[n/rows.GroupSize].nodes[n%rows.GroupSize]
}

func (x *activeIndex) setName(name string, counts *timeCounts) {
	if x.byName == nil {
		x.byName = make(map[string]*timeCounts)
	}
	x.byName[name] = counts
}

// advanceLastSignal updates the time of the last value or report of a counted metric and node.
func (x *activeIndex) advanceLastSignal(m *metric, node uint32, last int64) {
	if n := x.node(node); last > n.lastSignal {
		x.nodes.move(n.lastSignal, last)
		n.lastSignal = last
	}
	if a := &m.activity; last > a.lastSignal {
		x.metrics.move(a.lastSignal, last)
		a.nameCounts.move(a.lastSignal, last)
		a.lastSignal = last
	}
}

// removeFromCounts removes a series from the census counts.
func (x *activeIndex) removeFromCounts(m *metric, node uint32, last int64) {
	x.series.add(last, -1)
	n, a := x.node(node), &m.activity
	if n.series--; n.series == 0 {
		x.nodes.add(n.lastSignal, -1)
	}
	group := node / rows.GroupSize
	if x.byNode[group].series--; x.byNode[group].series == 0 {
		x.byNode[group] = nil
	}
	if a.series--; a.series > 0 {
		return
	}
	x.metrics.add(a.lastSignal, -1)
	if a.nameCounts.add(a.lastSignal, -1); len(a.nameCounts.pages) == 0 {
		delete(x.byName, nameOf(m))
	}
	a.nameCounts = nil
}

// removeSeries removes a metric's series for the nodes in mask, within one group of 64 nodes.
func (x *activeIndex) removeSeries(m *metric, group uint32, mask uint64) {
	g := m.activity.groups[group]
	if g == nil || g.present&mask == 0 {
		return
	}
	var remaining []activeSeries
	for slot := range rows.Slots(g.present) {
		s, node := g.series[g.position(uint32(slot))], group*rows.GroupSize+uint32(slot)
		if mask&(1<<slot) == 0 {
			remaining = append(remaining, s)
			continue
		}
		if !s.hasValues { // remember the group, so that readers still find the liveness row
			m.activity.valuelessSeries--
			m.otherGroups.add(group)
		}
		if s.isTracked() {
			x.tracked.remove(m, node)
		}
		if s.isCounted() {
			x.removeFromCounts(m, node, s.Last)
		}
	}
	if g.present, g.series = g.present&^mask, remaining; g.present == 0 {
		delete(m.activity.groups, group)
	}
	if len(m.activity.groups) == 0 {
		m.activity.groups = nil // an empty map would keep its memory
	}
}

// evictInactive removes the series that were not written in the last hour, if a pass is due.
// DB.mu is held.
func (db *DB) evictInactive() {
	x, now := &db.catalogue.activeIndex, db.liveState.clockMs/60_000
	if since := now - x.evictedMinute; 0 <= since && since < evictMinutes {
		return
	}
	x.evictedMinute = now
	for _, m := range db.catalogue.metrics {
		for number, g := range m.activity.groups {
			var old uint64
			for slot := range rows.Slots(g.present) {
				s := &g.series[g.position(uint32(slot))]
				s.writtenMinute = min(s.writtenMinute, int32(now)) // the clock may have been rewound
				if !isRecent(int64(s.writtenMinute), now) {
					old |= 1 << slot
				}
			}
			x.removeSeries(m, number, old)
		}
	}
	x.metricsByNode.evict(now, x.tracked.hasNode)
}

// A series that has never had a value is not in the Census, so that it cannot displace a series
// with values. Reports that would add such a series are checked against the tracked series instead.
// A series is tracked while it is in the activeIndex and has not ended, with or without values.
// Like the census, these counts are not replicated.

// Tracked counts the series that were written in about the last hour of log clock and have
// not ended, with or without values, and their metrics and nodes.
type Tracked struct{ Metrics, Nodes, Series int }

// Tracked returns the counts against which reports of new series are admitted.
func (db *DB) Tracked() Tracked {
	db.mu.RLock()
	defer db.mu.RUnlock()
	t := &db.catalogue.activeIndex.tracked
	return Tracked{Metrics: t.metrics, Nodes: len(t.seriesByNode), Series: t.series}
}

// TrackedLabelled returns how many of the metrics that Tracked counts have the name of a metric.
func (db *DB) TrackedLabelled(metric window.Metric) int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if f := db.catalogue.families[metric.Name()]; f != nil {
		return f.trackedMetrics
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
		if s := m.activity.find(n); s != nil && s.isTracked() || m.seenNodes.has(n) {
			return true, true, true
		}
	}
	return m != nil && m.activity.trackedSeries > 0, named && db.catalogue.activeIndex.tracked.hasNode(n), false
}

// trackedCounts counts the recently written series that have not ended, with or without values.
// DB.mu guards it.
type trackedCounts struct {
	series, metrics int
	seriesByNode    map[uint32]int32 // tracked series per node; zero counts are removed
}

func (t *trackedCounts) hasNode(node uint32) bool { return t.seriesByNode[node] > 0 }

func (t *trackedCounts) add(m *metric, node uint32) {
	if t.seriesByNode == nil {
		t.seriesByNode = make(map[uint32]int32)
	}
	t.series++
	t.seriesByNode[node]++
	if m.activity.trackedSeries++; m.activity.trackedSeries == 1 {
		t.metrics++
		m.family.trackedMetrics++
	}
}

func (t *trackedCounts) remove(m *metric, node uint32) {
	t.series--
	if t.seriesByNode[node]--; t.seriesByNode[node] == 0 {
		delete(t.seriesByNode, node)
	}
	if m.activity.trackedSeries--; m.activity.trackedSeries == 0 {
		t.metrics--
		m.family.trackedMetrics--
	}
}

// pageBits makes a page of timeCounts cover 4.5 hours. Two years then have about as many
// pages as a page has buckets of 10 s, which minimises the cost of an operation.
const pageBits = 14

// timeCounts is a multiset of times in seconds. It has two levels, so that a backfill with
// many distinct times stays cheap in any order. The zero value is empty.
type timeCounts struct {
	pages []timePage // sorted by number; empty pages are removed
}

type timePage struct {
	number int64 // time >> pageBits
	total  int
	times  []timeCount // sorted by time; zero counts are removed
}

type timeCount struct {
	time  int64
	count int
}

// add changes the count of t by n. It must not become negative.
func (c *timeCounts) add(t int64, n int) {
	// Both searches begin at the end, where the times of live data are.
	i := len(c.pages)
	for i > 0 && c.pages[i-1].number >= t>>pageBits {
		i--
	}
	if i == len(c.pages) || c.pages[i].number != t>>pageBits {
		c.pages = slices.Insert(c.pages, i, timePage{number: t >> pageBits})
	}
	p := &c.pages[i]
	if p.total += n; p.total == 0 {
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

// move replaces one occurrence of from with to.
func (c *timeCounts) move(from, to int64) {
	c.add(to, 1)
	c.add(from, -1)
}

// countSince returns how many times are at or after t.
func (c *timeCounts) countSince(t int64) (n int) {
	for _, p := range slices.Backward(c.pages) {
		if p.number > t>>pageBits {
			n += p.total
			continue
		}
		for i := len(p.times) - 1; i >= 0 && p.times[i].time >= t; i-- {
			n += p.times[i].count
		}
		break
	}
	return n
}
