package storage

import (
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The cardinality limits count what is alive. activeIndex holds the series that were written
// in the last hour of log clock, and counts them, their metrics and their nodes by the time
// of their last signal. So the census for any data time is a short sum.
//
// The index serves the leader's admission and NeededReports, and tells readers where series
// without values have liveness rows. Nothing that is replicated depends on it, and members may
// differ slightly. Open rebuilds it from the file.
const (
	// aliveSeconds is how long a silent series counts. A larger value lets replaced pods
	// hold their places for longer. A smaller one admits faster growth of the catalogue.
	aliveSeconds = 3600

	// evictMinutes is the interval of the pass that evicts series from the index. A larger
	// value counts backfilled series for longer. A smaller one blocks Apply more often.
	evictMinutes = 5
)

// isRecent reports whether a write at one minute of log clock still counts at another.
func isRecent(written, now int64) bool { return now-written <= aliveSeconds/60 }

// Census holds the counts that the cardinality limits apply to.
//
// A series, which is a pair of a metric and a node, is alive if it has had values, has not
// ended, and had a value or report in the last hour that has not expired. A metric or node is
// alive while it has such a series. When a series ends, its metric and node may count for up
// to an hour more if they have other series that are silent.
type Census struct {
	Producers int // without those that requests share; forgotten ones leave up to an hour late
	Metrics   int // alive
	Nodes     int // alive
	Series    int // alive
}

// Census counts what is alive now. For an hour after a backfill has added a series, it is
// CensusAt for the time of that backfill, so that status and alarms show a limit that
// refuses old data.
func (db *DB) Census() Census {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.census()
}

// CensusAt counts what a new series competes with if its data are from time t, in Unix
// seconds: the series that were written in the last hour of log clock, have not ended, and
// whose last signal is at most an hour before t. The counts never rise with t.
func (db *DB) CensusAt(t int64) Census {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.censusAt(t)
}

func (db *DB) census() Census { return db.censusAt(db.censusTime()) }

// censusTime returns the data time that Census is for.
func (db *DB) censusTime() int64 {
	if b := db.catalogue.active.backfill; b.minute != 0 && isRecent(b.minute, db.live.clockMs/60_000) {
		return b.at
	}
	return window.MaxTime
}

func (db *DB) censusAt(t int64) Census {
	a, from := &db.catalogue.active, db.aliveFrom(t)
	return Census{
		Producers: len(db.producers) - db.sharedProducers,
		Metrics:   a.metrics.countSince(from), Nodes: a.nodes.countSince(from), Series: a.series.countSince(from),
	}
}

// AliveFrom returns the oldest time of a last signal with which a series is alive at time t.
// Both are in Unix seconds.
func AliveFrom(t int64) int64 { return t - aliveSeconds }

func (db *DB) aliveFrom(t int64) int64 {
	return max(AliveFrom(min(t, db.live.clockMs/1000)), db.live.livenessStamp().horizon)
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
	if counts := db.catalogue.active.byName[name]; counts != nil {
		return counts.countSince(db.aliveFrom(t))
	}
	return 0
}

// MostLabelled returns the name with the most metrics among those that Census counts.
func (db *DB) MostLabelled() (name string, metrics int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	from := db.aliveFrom(db.censusTime())
	for n, counts := range db.catalogue.active.byName {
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
	byName                 map[string]*timeCounts // metrics
	byNode                 []*nodeActivity        // by node group; nil where no series is counted
	evictedMinute          int64                  // log clock of the last pass

	tracked   trackedCounts
	metricsOf livenessIndex

	// backfill is the last minute of log clock in which a series was counted with data
	// older than an hour, and the newest time of such data in that minute.
	backfill struct{ minute, at int64 }
}

// activity sums up the counted series of a metric or node.
type activity struct {
	series int
	last   int64 // newest signal since series was 0
}

// nodeActivity is the activity of the nodes of a group.
type nodeActivity struct {
	series int // of all of them
	nodes  [rows.GroupSize]activity
}

// metricActivity is the part of the index that belongs to one metric.
type metricActivity struct {
	activity
	tracked   int                     // series, see trackedCounts
	valueless int                     // active series without hasValues
	name      *timeCounts             // its entry in byName, while it has counted series
	groups    map[uint32]*activeGroup // by node group; none is empty
}

// activeGroup holds the active series of a metric among rows.GroupSize nodes.
type activeGroup struct {
	present uint64
	series  []activeSeries // one for each bit of present
}

func (g *activeGroup) position(slot uint32) int { return bits.OnesCount64(g.present & (1<<slot - 1)) }

type activeSeries struct {
	rows.LiveSpan // the newest; Reported is not maintained
	writtenMinute int32
	hasValues     bool // a series that only reports is tracked, but not counted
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

// observe notes that a series was written at a minute of log clock. If the series is active,
// span must be a single bucket. The newest span then changes as in addSignal.
func (x *activeIndex) observe(m *metric, node uint32, span rows.LiveSpan, minute int64) {
	s := m.activity.find(node)
	wasTracked := s != nil && s.isTracked()
	if s == nil {
		s = m.activity.insert(node, span)
		m.activity.valueless++
		m.family.liveGroups.add(node / rows.GroupSize)
		x.metricsOf.add(node, m.number)
	}
	before, at := *s, span.Last
	s.writtenMinute, s.hasValues = int32(minute), s.hasValues || m.seenNodes.has(node)
	if s.hasValues && !before.hasValues {
		m.activity.valueless--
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

// addToCounts adds a series to the counts.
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
		n.last = last
		x.nodes.add(last, 1)
	}
	if a := &m.activity; a.series == 0 {
		if a.name = x.byName[nameOf(m)]; a.name == nil {
			a.name = new(timeCounts)
			x.setName(nameOf(m), a.name)
		}
		a.last = last
		a.name.add(last, 1)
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

// advanceLastSignal advances the last signal of a counted metric and node.
func (x *activeIndex) advanceLastSignal(m *metric, node uint32, last int64) {
	if n := x.node(node); last > n.last {
		x.nodes.move(n.last, last)
		n.last = last
	}
	if a := &m.activity; last > a.last {
		x.metrics.move(a.last, last)
		a.name.move(a.last, last)
		a.last = last
	}
}

// removeFromCounts takes a series out of the counts.
func (x *activeIndex) removeFromCounts(m *metric, node uint32, last int64) {
	x.series.add(last, -1)
	n, a := x.node(node), &m.activity
	if n.series--; n.series == 0 {
		x.nodes.add(n.last, -1)
	}
	group := node / rows.GroupSize
	if x.byNode[group].series--; x.byNode[group].series == 0 {
		x.byNode[group] = nil
	}
	if a.series--; a.series > 0 {
		return
	}
	x.metrics.add(a.last, -1)
	if a.name.add(a.last, -1); len(a.name.pages) == 0 {
		delete(x.byName, nameOf(m))
	}
	a.name = nil
}

// removeSeries removes the series in some slots of a node group.
func (x *activeIndex) removeSeries(m *metric, group uint32, mask uint64) {
	g := m.activity.groups[group]
	if g == nil || g.present&mask == 0 {
		return
	}
	var kept []activeSeries
	for slot := range rows.Slots(g.present) {
		s, node := g.series[g.position(uint32(slot))], group*rows.GroupSize+uint32(slot)
		if mask&(1<<slot) == 0 {
			kept = append(kept, s)
			continue
		}
		if !s.hasValues { // its liveness row must still be found
			m.activity.valueless--
			m.otherGroups.add(group)
		}
		if s.isTracked() {
			x.tracked.remove(m, node)
		}
		if s.isCounted() {
			x.removeFromCounts(m, node, s.Last)
		}
	}
	if g.present, g.series = g.present&^mask, kept; g.present == 0 {
		delete(m.activity.groups, group)
	}
	if len(m.activity.groups) == 0 {
		m.activity.groups = nil // a map keeps its memory
	}
}

// evictInactive removes the series that were not written in the last hour, if a pass is due.
// DB.mu is held.
func (db *DB) evictInactive() {
	x, now := &db.catalogue.active, db.live.clockMs/60_000
	if since := now - x.evictedMinute; 0 <= since && since < evictMinutes {
		return
	}
	x.evictedMinute = now
	for _, m := range db.catalogue.metrics {
		for number, g := range m.activity.groups {
			var old uint64
			for slot := range rows.Slots(g.present) {
				s := &g.series[g.position(uint32(slot))]
				s.writtenMinute = min(s.writtenMinute, int32(now)) // the clock may have been put back
				if !isRecent(int64(s.writtenMinute), now) {
					old |= 1 << slot
				}
			}
			x.removeSeries(m, number, old)
		}
	}
	x.metricsOf.evict(now, x.tracked.hasNode)
}
