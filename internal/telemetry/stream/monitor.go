package stream

import (
	"encoding/binary"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

const (
	// These limits bound the tables of a Monitor. With smaller limits, more baselines are confirmed
	// only at a later point, more new series get a gap, and more recurring problems go unreported.
	maxArrivals    = 1 << 18
	maxRecurrences = 1 << 16

	// A stream keeps restarting if its start is followed by suspectRestarts others, each within
	// restartInterval of the one before.
	suspectRestarts = 3
	restartInterval = 10 * time.Minute

	// A burst recurs if it has at most recurringBurstFactor times the values of an earlier one. With a
	// larger factor, a burst hides the total of a larger process.
	recurringBurstFactor = 2
)

// Monitor holds the leader's observations of streams that are not worth a log entry: the arrival of
// idle points, the times of scrapes and restarts, and events that matter only if they recur. Losing
// them never counts a value twice. It widens gaps, delays the first points of a second replica, and can
// lose a warm-up or the gap of a long crash loop. The zero value is ready for use. It is safe for concurrent use.
type Monitor struct {
	mu        sync.Mutex
	arrivals  recentMap[uint64, arrival]   // by arrivalKey, without classic histograms
	paces     recentMap[uint64, timedPace] // by arrivalKey
	scrapes   recentMap[Source, ScrapeTimes]
	restarts  recentMap[Key, restartStreak]
	otherSums recentMap[Key, summary]
	replaced  recentMap[Key, bool]   // the stream has restarted with a similar histogram
	bursts    recentMap[Key, uint64] // values in the largest unexplained rise since the stream last fell

	classicArrivals recentMap[uint64, arrival] // only streams with enough values to restart plainly
	plainRestarts   recentMap[scrapeID, int64] // the results of DownSince
	scrapeSeconds   scrapeSeconds              // a span in scrapes hides short outages
}

// arrival describes the newest point of a stream from one replica.
type arrival struct {
	at       int64
	total    uint32 // saturates
	hasEnded bool   // an end marker has followed a total of at least minPlainRestartValues
}

type restartStreak struct {
	lastAt int64
	length int
	counts foldedCounts // of the last restart

	// These describe the points since that restart, from the replica that showed it.
	replica uint64
	seenAt  int64 // time of the newest one
	isIdle  bool  // it had no new values
}

// foldedCounts is a histogram of fixed size. It adds up the buckets whose powers of two are equal,
// modulo its length.
type foldedCounts [8]uint64

func (h histogram) fold() *foldedCounts {
	f := &foldedCounts{h.zeroCount}
	for _, bin := range slices.Concat(h.atScale(0).negativeBins, h.atScale(0).positiveBins) {
		f[uint(bin.Index)%uint(len(f))] += bin.Count
	}
	for i, n := range h.explicitBuckets.counts {
		_, edge := h.explicitBuckets.bucketEdges(i)
		_, exponent := math.Frexp(edge)
		f[uint(exponent)%uint(len(f))] += n
	}
	return f
}

// exceeds reports whether f has all counts of earlier, and more.
func (f foldedCounts) exceeds(earlier foldedCounts) bool {
	for i := range f {
		if f[i] < earlier[i] {
			return false
		}
	}
	return f != earlier
}

// summary holds the number and the sum of a point's values.
type summary struct {
	count uint64
	sum   float64
}

// Observation is the part of a Result that a Monitor needs once the point is committed.
type Observation struct {
	reason    outcome.Reason
	restart   *foldedCounts // the point's counts, if it counts in full
	hasFallen bool
	since     int64  // Result.Since
	burst     uint64 // number of values in a rise that counts at the next point
	isHeld    bool
	otherSum  *summary
}

// Observation returns the argument for Monitor.Observe.
func (r *Result) Observation() Observation {
	o := Observation{reason: r.Reason(), since: r.Since, isHeld: r.IsHeld, otherSum: r.otherSum}
	if r.Verdict != Implausible {
		o.restart = r.restartCounts
	}

	isBurst := r.IsHeld && !r.FromZero && r.nextState.evidence.held.kind == heldForNextPoint
	if isBurst {
		o.burst = r.nextState.evidence.held.values.totalCount()
	}
	o.hasFallen = r.FromZero || !isBurst && o.reason.Effect != outcome.Expected
	return o
}

// arrivalKey identifies a stream and a Prometheus replica. The end of a key is a hash already.
func arrivalKey(k Key, replica uint64) uint64 { return binary.BigEndian.Uint64(k[8:]) ^ replica }

// RecordArrival records that the leader has received a point of a stream, and whether that is a plain
// restart. It needs no checkpoint, so the streams of a request can be processed in any order afterwards.
func (m *Monitor) RecordArrival(id *Identity, p *Point) {
	if p.Recheck || p.Conflicting {
		return
	}
	key := arrivalKey(id.Key, p.Replica)
	total := uint32(min(p.totalCount(), math.MaxUint32))

	m.mu.Lock()
	defer m.mu.Unlock()

	m.recordPace(key, p)
	if !p.Cumulative {
		return
	}

	// Classic histograms are never awaited, and must not displace the streams that are.
	table := &m.arrivals
	if p.Classic {
		table = &m.classicArrivals
	}

	before := table.get(key)
	if p.At <= before.at {
		return
	}

	if p.End {
		if before.total >= minPlainRestartValues {
			before.hasEnded = true
			table.set(key, before, maxArrivals)
		}
		return
	}

	if before.hasEnded && isSmallShare(uint64(total), uint64(before.total)) {
		scrape := scrapeID{Source{id.Sender.ID, p.Replica}, p.At}
		m.plainRestarts.set(scrape, max(before.at, m.plainRestarts.get(scrape)), maxRecurrences)
	}
	if !p.Classic || max(total, before.total) >= minPlainRestartValues {
		table.set(key, arrival{at: p.At, total: total}, maxArrivals)
	}
}

// HasArrived reports whether RecordArrival has seen the awaited point.
func (m *Monitor) HasArrived(s Sibling) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.arrivals.get(arrivalKey(s.Key, s.Replica)).at >= s.NotBefore
}

// RecordScrapes records that a source was scraped without an outage from first to last.
func (m *Monitor) RecordScrapes(source Source, first, last int64) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.scrapes.set(source, m.scrapes.get(source).Add(first, last), maxArrivals)
	m.scrapeSeconds.add(source, last/int64(time.Second))
}

// ScrapedUntil returns ScrapeTimes.ScrapedUntil for the recorded scrapes of a source.
func (m *Monitor) ScrapedUntil(source Source, t int64) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.scrapes.get(source).ScrapedUntil(t)
}

// WasScraped reports whether a source has a recorded scrape in the whole seconds between two times.
func (m *Monitor) WasScraped(source Source, from, to int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.scrapeSeconds.hasAny(source, from/int64(time.Second), to/int64(time.Second))
}

// Observe records a committed point, and returns the reason under which to list it. That is
// Result.Reason, unless the point repeats an earlier event. If the point's values are held, the
// second result tells whether to list them as ReasonKeepsRestarting once they are confirmed.
func (m *Monitor) Observe(id *Identity, p *Point, o Observation) (_ outcome.Reason, keepsRestarting bool) {
	if !p.Cumulative {
		return o.reason, false
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	if o.restart == nil {
		m.observeAfterRestart(id, p, o)
	}

	// Once a series has fallen, its large rises may lead to another process.
	if o.hasFallen && m.bursts.get(id.Key) != 0 {
		m.bursts.set(id.Key, 0, maxRecurrences)
	}

	keepsRestarting = o.restart != nil && m.observeRestart(id, p, o)
	switch {
	case o.burst != 0 && m.isRecurringBurst(id.Key, o.burst):
		return reasonExpectedJump, false
	case keepsRestarting && !o.isHeld:
		return ReasonKeepsRestarting, true
	case o.otherSum != nil && m.observeOtherSum(id.Key, *o.otherSum):
		return ReasonReplaced, false
	case o.reason == ReasonReplacedRun && !m.observeReplacedRun(id.Key):
		return ReasonRestart, false
	}
	return o.reason, keepsRestarting
}

// ObserveConfirmation returns the reason under which to list n held values that were committed.
func (m *Monitor) ObserveConfirmation(key Key, n uint64, isUnexplained, keepsRestarting bool) outcome.Reason {
	if keepsRestarting {
		return ReasonKeepsRestarting
	}
	if !isUnexplained {
		return ReasonConfirmed
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	recurs := m.isRecurringBurst(key, n)
	m.bursts.set(key, max(n, m.bursts.get(key)), maxRecurrences)
	if recurs {
		return ReasonConfirmed
	}
	return ReasonUnexplainedJump
}

func (m *Monitor) isRecurringBurst(key Key, n uint64) bool {
	return n <= recurringBurstFactor*m.bursts.get(key)
}

// observeRestart records a point that counts in full, and reports whether its series keeps
// restarting.
func (m *Monitor) observeRestart(id *Identity, p *Point, o Observation) bool {
	key := id.LegacyKey // unlike Key, it does not depend on the start time
	before := m.restarts.get(key)
	isSoon := before.lastAt < p.At && p.At-before.lastAt <= int64(restartInterval)
	next := restartStreak{lastAt: p.At, length: 1, counts: *o.restart, replica: p.Replica, seenAt: p.At}

	isSuspect := isSoon && !m.wasDropped(id, p, before)

	// With a start time, OTLP counts each run of a job exactly. Its restarts matter only if an SDK may
	// have moved the start of growing totals. Jobs without an instance ID may share their identity.
	if p.hasOTLPStartTime() {
		startsAtPredecessor := time.Duration(p.Start-before.lastAt).Abs() <= time.Second
		mayContainPredecessor := id.BareFamily != 0 && next.counts.exceeds(before.counts)
		isSuspect = isSuspect && (startsAtPredecessor || mayContainPredecessor)
	}

	if isSuspect {
		next.length = before.length + 1
	}
	m.restarts.set(key, next, maxRecurrences)
	return next.length > suspectRestarts
}

// observeAfterRestart records a point that is no restart, if its stream has recently had one.
func (m *Monitor) observeAfterRestart(id *Identity, p *Point, o Observation) {
	s := m.restarts.get(id.LegacyKey)
	if p.Replica != s.replica || p.At <= s.seenAt || p.At-s.lastAt > int64(restartInterval) {
		return
	}

	// Another replica may have brought the new values since the previous point.
	s.isIdle = o.reason == ReasonRepeated && ceilMs(o.since) <= ceilMs(s.seenAt)
	s.seenAt = p.At
	m.restarts.set(id.LegacyKey, s, maxRecurrences)
}

// wasDropped reports whether the exporter had dropped a series before it restarted: its sender was
// scraped without it. A crash ends all series, and a Pushgateway keeps showing an idle one.
func (m *Monitor) wasDropped(id *Identity, p *Point, before restartStreak) bool {
	// An SDK that exports only changes shows no idle point, and may have moved its start time.
	if p.hasOTLPStartTime() && !before.isIdle {
		return false
	}

	// The points of one export differ slightly in time, so the adjacent seconds prove nothing.
	from := before.seenAt/int64(time.Second) + 2
	to := p.At/int64(time.Second) - 1
	return m.scrapeSeconds.hasAny(Source{id.Sender.ID, before.replica}, from, to)
}

// observeOtherSum records a point with the counts of its checkpoint, but another sum. It reports
// whether the sum has changed once more. A single change proves nothing, because a scrape may read
// the sum and the counts on different sides of an update.
func (m *Monitor) observeOtherSum(key Key, now summary) bool {
	before := m.otherSums.get(key)
	m.otherSums.set(key, now, maxRecurrences)
	return before.count == now.count && before.sum != now.sum
}

// observeReplacedRun records a restart that looks like the next run of a job, and reports whether the
// stream has had one before. A single one proves nothing, because a sparse series may restart with
// about as many values as it had.
func (m *Monitor) observeReplacedRun(key Key) bool {
	recurs := m.replaced.get(key)
	m.replaced.set(key, true, maxRecurrences)
	return recurs
}

// recentMap is a map that keeps the most recently set entries.
type recentMap[K comparable, V any] struct{ newer, older map[K]V }

func (m *recentMap[K, V]) get(k K) V {
	if v, ok := m.newer[k]; ok {
		return v
	}
	return m.older[k]
}

func (m *recentMap[K, V]) set(k K, v V, limit int) {
	if m.newer == nil || len(m.newer) >= limit/2 {
		m.newer, m.older = make(map[K]V), m.newer
	}
	m.newer[k] = v
}
