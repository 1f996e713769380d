package stream

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
)

const (
	// These limits bound the tables of a Monitor. With smaller limits, more baselines are confirmed
	// only at a later point, and more recurring problems go unreported.
	maxArrivals    = 1 << 18
	maxRecurrences = 1 << 16

	// A stream keeps restarting if its start is followed by suspectRestarts others, each within
	// restartInterval of the one before.
	suspectRestarts = 3
	restartInterval = 10 * time.Minute
)

// Monitor holds the leader's observations of streams that are not worth a log entry: the arrival of
// idle points, and events that matter only if they recur. Losing them never counts a value twice.
// The zero value is ready for use. It is safe for concurrent use.
type Monitor struct {
	mu        sync.Mutex
	arrivals  recentMap[uint64, int64] // time of the newest point, by arrivalKey
	restarts  recentMap[Key, restartStreak]
	otherSums recentMap[Key, summary]
	replaced  recentMap[Key, bool] // the stream has restarted with a similar histogram
}

type restartStreak struct {
	lastAt int64
	length int
}

// summary holds the number and the sum of a point's values.
type summary struct {
	count uint64
	sum   float64
}

// Observation is the part of a Result that a Monitor needs once the point is committed.
type Observation struct {
	reason    outcome.Reason
	isRestart bool
	isHeld    bool
	otherSum  *summary
}

// Observation returns the argument for Monitor.Observe.
func (r *Result) Observation() Observation {
	return Observation{
		reason:    r.Reason(),
		isRestart: r.FromZero && r.Verdict != Implausible,
		isHeld:    r.IsHeld,
		otherSum:  r.otherSum,
	}
}

// arrivalKey identifies a stream and a Prometheus replica. The end of a key is a hash already.
func arrivalKey(k Key, replica uint64) uint64 { return binary.BigEndian.Uint64(k[8:]) ^ replica }

// RecordArrival records that the leader has received a point of a stream.
func (m *Monitor) RecordArrival(k Key, p *Point) {
	if !p.Cumulative || p.Classic || p.End || p.Recheck {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	key := arrivalKey(k, p.Replica)
	m.arrivals.set(key, max(m.arrivals.get(key), p.At), maxArrivals)
}

// HasArrived reports whether RecordArrival has seen the awaited point.
func (m *Monitor) HasArrived(s Sibling) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.arrivals.get(arrivalKey(s.Key, s.Replica)) >= s.NotBefore
}

// Observe records a committed point, and returns the reason under which to list it. That is
// Result.Reason, unless the point repeats an earlier event. If the point's values are held, the
// second result tells whether to list them as ReasonKeepsRestarting once they are confirmed.
func (m *Monitor) Observe(id *Identity, p *Point, o Observation) (_ outcome.Reason, keepsRestarting bool) {
	if !o.isRestart && o.otherSum == nil {
		return o.reason, false
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	keepsRestarting = o.isRestart && m.observeRestart(id, p)
	switch {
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
	switch {
	case keepsRestarting:
		return ReasonKeepsRestarting
	case isUnexplained:
		return ReasonUnexplainedJump
	}
	return ReasonConfirmed
}

// observeRestart records a point that counts in full, and reports whether its series keeps
// restarting.
func (m *Monitor) observeRestart(id *Identity, p *Point) bool {
	key := id.LegacyKey // unlike Key, it does not depend on the start time
	s := m.restarts.get(key)
	// Short OTLP jobs may share an identity. They have no instance ID, and unrelated start times.
	mayBeOtherJob := p.Replica == 0 && p.Start != 0 && id.BareFamily == 0 && time.Duration(p.Start-s.lastAt).Abs() > time.Second
	if mayBeOtherJob || p.At <= s.lastAt || p.At-s.lastAt > int64(restartInterval) {
		s.length = 0
	}
	m.restarts.set(key, restartStreak{p.At, s.length + 1}, maxRecurrences)
	return s.length >= suspectRestarts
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
