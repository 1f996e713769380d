package ingest

import (
	"encoding/binary"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/ingest/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// These limits bound the tables of streamActivity. With smaller limits, more baselines
	// are confirmed only at a later point, and more restarts and replaced runs go unreported.
	maxArrivals = 1 << 18
	maxWaiting  = 1 << 13
	maxRestarts = 1 << 16
	maxSums     = 1 << 16
	maxReplaced = 1 << 16

	// A stream keeps restarting if its start is followed by suspectRestarts others, each within
	// restartInterval of the one before.
	suspectRestarts = 3
	restartInterval = 10 * time.Minute
)

// streamActivity holds the leader's observations of streams that are not worth a log entry. Losing
// them never counts a value twice. The zero value is ready for use. It is safe for concurrent use.
type streamActivity struct {
	mu       sync.Mutex
	arrivals recentMap[uint64, int64] // time of the newest point, by arrivalKey
	// waiting holds the streams with held values, by the arrivalKey of the sibling that they await.
	waiting    map[uint64]map[stream.Key]waitingStream
	numWaiting int
	restarts   recentMap[stream.Key, restartStreak]
	otherSums  recentMap[stream.Key, stream.Summary]
	replaced   recentMap[stream.Key, bool] // the stream has restarted with a similar histogram
}

type waitingStream struct {
	notBefore int64
	recheck   *intake.Point
}

type restartStreak struct {
	lastAt int64
	length int
}

// arrivalKey identifies a stream and a Prometheus replica. The end of a key is a hash already.
func arrivalKey(k stream.Key, replica uint64) uint64 { return binary.BigEndian.Uint64(k[8:]) ^ replica }

// observeArrivals records the points of a request. It returns a Recheck point for each stream that
// has waited for one of them.
func (a *streamActivity) observeArrivals(points []intake.Point) (rechecks []intake.Point) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i := range points {
		p := &points[i]
		if !p.Cumulative || p.Classic || p.End {
			continue
		}
		key := arrivalKey(p.Stream.Key, p.Replica)
		a.arrivals.set(key, max(a.arrivals.get(key), p.At), maxArrivals)
		maps.DeleteFunc(a.waiting[key], func(_ stream.Key, w waitingStream) bool {
			if p.At >= w.notBefore {
				rechecks = append(rechecks, *w.recheck)
			}
			return p.At >= w.notBefore
		})
	}
	return rechecks
}

func (a *streamActivity) hasArrived(s stream.Sibling) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.arrivals.get(arrivalKey(s.Key, s.Replica)) >= s.NotBefore
}

// await lets the stream of p wait for a sibling. If a concurrent request has just brought the
// sibling, it returns the Recheck point instead.
func (a *streamActivity) await(s stream.Sibling, p *intake.Point) *intake.Point {
	recheck := recheckOf(p)
	a.mu.Lock()
	defer a.mu.Unlock()
	key := arrivalKey(s.Key, s.Replica)
	if a.arrivals.get(key) >= s.NotBefore {
		return recheck
	}
	// A relabelled stream waits in vain, so the table is emptied regularly. Streams that still
	// have held values return with their next point.
	if a.numWaiting++; a.waiting == nil || a.numWaiting > maxWaiting {
		a.waiting, a.numWaiting = make(map[uint64]map[stream.Key]waitingStream), 1
	}
	if a.waiting[key] == nil {
		a.waiting[key] = make(map[stream.Key]waitingStream)
	}
	a.waiting[key][p.Stream.Key] = waitingStream{s.NotBefore, recheck}
	return nil
}

// recheckOf returns the point that asks whether the baseline p can be confirmed.
func recheckOf(p *intake.Point) *intake.Point {
	recheck := &intake.Point{Metric: window.Metric(strings.Clone(string(p.Metric))), Node: strings.Clone(p.Node), Stream: p.Stream}
	recheck.Point = stream.Point{At: p.At, Cumulative: true, Replica: p.Replica, Recheck: true}
	return recheck
}

// observeRestart records a point that was counted in full, and reports whether its series keeps
// restarting.
func (a *streamActivity) observeRestart(p *intake.Point) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	key := p.Stream.LegacyKey // unlike Key, it does not depend on the start time
	s := a.restarts.get(key)
	// Short OTLP jobs may share an identity. They have no instance ID, and unrelated start times.
	mayBeOtherJob := p.Replica == 0 && p.Start != 0 && p.Stream.BareFamily == 0 && time.Duration(p.Start-s.lastAt).Abs() > time.Second
	if mayBeOtherJob || p.At <= s.lastAt || p.At-s.lastAt > int64(restartInterval) {
		s.length = 0
	}
	a.restarts.set(key, restartStreak{p.At, s.length + 1}, maxRestarts)
	return s.length >= suspectRestarts
}

// observeOtherSum records a point with the counts of its checkpoint, but another sum. It reports
// whether the sum has changed once more. A single change proves nothing, because a scrape may read
// the sum and the counts on different sides of an update.
func (a *streamActivity) observeOtherSum(key stream.Key, now stream.Summary) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	before := a.otherSums.get(key)
	a.otherSums.set(key, now, maxSums)
	return before.Count == now.Count && before.Sum != now.Sum
}

// observeReplacedRun records a restart that looks like the next run of a job, and reports whether the
// stream has had one before. A single one proves nothing, because a sparse series may restart with
// about as many values as it had.
func (a *streamActivity) observeReplacedRun(key stream.Key) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	recurs := a.replaced.get(key)
	a.replaced.set(key, true, maxReplaced)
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
