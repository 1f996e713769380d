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
	// maxWriteCapacity and doorLeast bound the bytes of large writes that a member works on at
	// once. More fills the cores with batches whose turn in the log comes late, so that
	// members miss each other's heartbeats; less leaves the log without work.
	maxWriteCapacity = 4 << 20
	minWriteCapacity = 256 << 10

	// LargeWriteBytes is the size from which a write is large. Smaller ones share what they
	// cost, see coalescer.
	LargeWriteBytes = 16 << 10

	// writeQueueTimeout is how long a write waits to be let in before it is refused. It makes up
	// for callers that come back a little early, and slows down those that come back at
	// once. It is well below the time-outs of callers.
	writeQueueTimeout = time.Second

	// targetWriteLatency is how long a write may take once it is let in. The member works on fewer
	// at once while they take longer.
	targetWriteLatency = 500 * time.Millisecond

	// slowBodyTimeout is how long a body may take to arrive before others are let in instead.
	slowBodyTimeout = 100 * time.Millisecond

	// maxRetryDelay bounds the time after which refused callers are asked to come back.
	maxRetryDelay = 30 * time.Second
)

// writeLimiter lets in as many large writes as the log takes in doorPace. The others wait
// outside, with their bodies unread. Who has waited for too long is refused, and told
// when there is room for him: each caller another time.
//
// Every member has a door for its own clients. What it passes on is not stopped again
// at the leader's.
type writeLimiter struct {
	mu        sync.Mutex // guards what follows, and the visits
	capacity  int64      // bytes that may be inside
	inFlight  int64
	latency   time.Duration // by the writes that were let in, smoothed
	queue     list.List     // of *visit, in the order in which they came
	nextRetry time.Time     // when those that were refused will have had their turns
}

func newWriteLimiter() *writeLimiter {
	return &writeLimiter{capacity: minWriteCapacity, latency: targetWriteLatency / 10}
}

// ticket is one write at the door, and its body.
type ticket struct {
	io.ReadCloser
	read int64 // of the body; the reader's own

	limiter   *writeLimiter
	size      int64         // of the body, as far as it is known
	admitted  chan struct{} // closed when it is let in
	charged   bool          // is part of door.inside
	slowTimer *time.Timer   // runs from then on until the body is there
	arrived   time.Time     // when it was
}

// isLargeWrite says whether the door is for a request: a large write of a client, or one
// of which nobody knows how large it is.
func isLargeWrite(r *http.Request) bool {
	return route.FromContext(r.Context()).Kind == route.Ingest && !api.IsForwarded(r.Header) &&
		(r.ContentLength < 0 || r.ContentLength >= LargeWriteBytes)
}

// acquire waits until a write is let in, and returns its visit, through which its body has
// to be read and which the caller ends by leave. If there is none the write is refused,
// and may come back after a time.
func (l *writeLimiter) acquire(r *http.Request) (*ticket, time.Duration) {
	t := &ticket{ReadCloser: r.Body, limiter: l, size: r.ContentLength, admitted: make(chan struct{})}
	if t.size < 0 {
		return t, 0 // it counts once it is there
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
	case <-t.admitted: // in this very moment
		return t, 0
	default:
	}
	l.queue.Remove(e)
	l.admitQueued() // one behind it may be smaller
	return nil, l.retryDelay(t.size)
}

// admitQueued lets in who is next, as far as there is room. A write that is larger than the
// room is let in alone. mu is held.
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

// setCharged makes a visit part of what is inside, or no longer. mu is held.
func (l *writeLimiter) setCharged(t *ticket, charged bool) {
	switch {
	case charged && !t.charged:
		l.inFlight += t.size
	case !charged && t.charged:
		l.inFlight -= t.size
	}
	t.charged = charged
}

// retryDelay returns when a refused write should come back. All get times one after the
// other, at the rate at which writes are done. mu is held.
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

// Read reads the body. The work on it begins when it has ended.
func (t *ticket) Read(p []byte) (int, error) {
	n, err := t.ReadCloser.Read(p)
	t.read += int64(n)
	if err != nil {
		t.onBodyRead()
	}
	return n, err
}

// onSlowBody gives the place of a write whose client is slow to others.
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
		t.limiter.setCharged(t, true) // beyond the room, maybe: it is in memory already
	}
}

// release ends the visit.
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
		t.arrived = time.Now() // isLate may be about to run
	}
	l.admitQueued()
}
