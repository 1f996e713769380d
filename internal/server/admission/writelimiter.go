package admission

import (
	"container/list"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// maxWriteCapacity and minWriteCapacity bound the bytes of large writes in progress.
	// With more, validation occupies the cores and members miss heartbeats. With less,
	// the log idles.
	maxWriteCapacity = 4 << 20
	minWriteCapacity = 256 << 10

	// LargeWriteBytes is the size from which a write passes the write limiter. Smaller
	// batches are coalesced instead.
	LargeWriteBytes = 16 << 10

	// writeQueueTimeout bounds the wait for capacity. It absorbs clients that retry
	// slightly early and slows those that retry at once. It is well below the timeouts
	// of clients.
	writeQueueTimeout = time.Second

	// targetWriteLatency is the longest that an admitted write should take. Slower
	// writes reduce the capacity.
	targetWriteLatency = 500 * time.Millisecond

	// slowBodyTimeout is how long an admitted write may hold capacity while its body is
	// still arriving.
	slowBodyTimeout = 100 * time.Millisecond

	// maxRetryDelay bounds the Retry-After of rejected writes.
	maxRetryDelay = 30 * time.Second
)

// writeLimiter limits concurrent large writes to the amount that the Raft log
// commits within targetWriteLatency. Other writes queue with their bodies unread.
// Those that time out are rejected with staggered retry delays.
//
// Each member limits its own clients. The leader does not limit forwarded writes
// again.
type writeLimiter struct {
	mu        sync.Mutex // guards the fields below and those of all tickets
	capacity  int64      // limit of inFlight, in bytes
	inFlight  int64
	latency   time.Duration // moving average over admitted writes
	queue     list.List     // of *ticket, in order of arrival
	nextRetry time.Time     // latest retry time given to a rejected write
}

func newWriteLimiter() *writeLimiter {
	return &writeLimiter{capacity: minWriteCapacity, latency: targetWriteLatency / 10}
}

// ticket is a queued or admitted write. It wraps the request body.
type ticket struct {
	io.ReadCloser
	read int64 // bytes read so far; used by the reading goroutine only

	limiter   *writeLimiter
	size      int64         // body size, -1 while unknown
	admitted  chan struct{} // closed on admission
	charged   bool          // size is included in limiter.inFlight
	slowTimer *time.Timer   // fires slowBodyTimeout after admission
	arrived   time.Time     // when the body was complete
}

// isLargeWrite reports whether r is a client's write of large or unknown size.
func isLargeWrite(r *http.Request) bool {
	return route.FromContext(r.Context()).Kind == route.Ingest && !api.IsForwarded(r.Header) &&
		(r.ContentLength < 0 || r.ContentLength >= LargeWriteBytes)
}

// acquire waits for capacity. The caller must read the body through the returned
// ticket and then release it. A rejected write gets a nil ticket and a retry delay.
func (l *writeLimiter) acquire(r *http.Request) (*ticket, time.Duration) {
	t := &ticket{ReadCloser: r.Body, limiter: l, size: r.ContentLength, admitted: make(chan struct{})}
	if t.size < 0 {
		return t, 0 // charged once the body has arrived
	}
	l.mu.Lock()
	e := l.queue.PushBack(t)
	l.admitQueued()
	l.mu.Unlock()
	timer := time.NewTimer(writeQueueTimeout)
	defer timer.Stop()
	select {
	case <-t.admitted:
		return t, 0
	case <-timer.C:
	case <-r.Context().Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-t.admitted: // admitted just as the wait ended
		return t, 0
	default:
	}
	l.queue.Remove(e)
	l.admitQueued() // the next write may be small enough
	return nil, l.retryDelay(t.size)
}

// admitQueued admits queued writes in order while they fit. A write larger than the
// capacity is admitted alone. mu is held.
func (l *writeLimiter) admitQueued() {
	for e := l.queue.Front(); e != nil; e = l.queue.Front() {
		t := e.Value.(*ticket)
		if l.inFlight > 0 && l.inFlight+t.size > l.capacity {
			return
		}
		l.queue.Remove(e)
		l.setCharged(t, true)
		t.slowTimer = time.AfterFunc(slowBodyTimeout, t.onSlowBody)
		close(t.admitted)
	}
}

// setCharged adds t to inFlight or removes it. mu is held.
func (l *writeLimiter) setCharged(t *ticket, charged bool) {
	switch {
	case charged && !t.charged:
		l.inFlight += t.size
	case !charged && t.charged:
		l.inFlight -= t.size
	}
	t.charged = charged
}

// retryDelay schedules the retry of a rejected write. Retries are spaced at the
// current throughput. mu is held.
func (l *writeLimiter) retryDelay(size int64) time.Duration {
	now := time.Now()
	if l.nextRetry.Before(now) {
		l.nextRetry = now
	}
	l.nextRetry = l.nextRetry.Add(time.Duration(float64(l.latency) * float64(size) / float64(l.capacity)))
	if last := now.Add(maxRetryDelay); l.nextRetry.After(last) {
		l.nextRetry = last
		return maxRetryDelay/2 + rand.N(maxRetryDelay/2)
	}
	return max(l.nextRetry.Sub(now), api.ShortRetryMs*time.Millisecond)
}

// Read reads the body. The write's latency is measured from its end.
func (t *ticket) Read(p []byte) (int, error) {
	n, err := t.ReadCloser.Read(p)
	t.read += int64(n)
	if err != nil {
		t.onBodyRead()
	}
	return n, err
}

// onSlowBody frees the capacity of a write whose body has not arrived yet.
func (t *ticket) onSlowBody() {
	t.limiter.mu.Lock()
	defer t.limiter.mu.Unlock()
	if t.arrived.IsZero() {
		t.limiter.setCharged(t, false)
		t.limiter.admitQueued()
	}
}

func (t *ticket) onBodyRead() {
	t.limiter.mu.Lock()
	defer t.limiter.mu.Unlock()
	if !t.arrived.IsZero() {
		return
	}
	t.arrived = time.Now()
	if !t.charged && t.read >= LargeWriteBytes {
		t.size = t.read
		t.limiter.setCharged(t, true) // even beyond the capacity: the body is already in memory
	}
}

// release frees the ticket's capacity and adapts the limit to its latency.
func (t *ticket) release() {
	l := t.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.slowTimer != nil {
		t.slowTimer.Stop()
	}
	if t.charged && !t.arrived.IsZero() {
		took := time.Since(t.arrived)
		l.latency += (took - l.latency) / 8
		if took > targetWriteLatency {
			l.capacity = max(minWriteCapacity, l.capacity-t.size)
		} else {
			l.capacity = min(maxWriteCapacity, l.capacity+t.size)
		}
	}
	l.setCharged(t, false)
	if t.arrived.IsZero() {
		t.arrived = time.Now() // disarms an onSlowBody that has already fired
	}
	l.admitQueued()
}
