package admission

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	// maxWriteCapacity and minWriteCapacity bound the decompressed bytes of large writes
	// in progress. More would only queue on the leader. With less, the log idles.
	maxWriteCapacity = 4 << 20
	minWriteCapacity = 256 << 10

	// LargeWriteBytes is the size from which a write passes the write limiter. Smaller
	// batches are coalesced instead.
	LargeWriteBytes = 16 << 10

	// writeQueueTimeout bounds the wait for capacity. A longer wait absorbs longer
	// bursts, but admits writes whose clients are about to give up.
	writeQueueTimeout = time.Second

	// targetWriteLatency is the longest that an admitted write should take. Slower
	// writes reduce the capacity.
	targetWriteLatency = 500 * time.Millisecond

	// maxRetryDelay bounds the Retry-After of rejected writes.
	maxRetryDelay = 30 * time.Second
)

// writeLimiter limits concurrent large writes to the amount that the Raft log
// commits within targetWriteLatency. Other writes queue, still compressed. Those
// that time out are rejected with staggered retry delays.
//
// Each member limits its own clients. The leader does not limit forwarded writes
// again.
type writeLimiter struct {
	budget                  // its mutex also guards the fields below
	latency   time.Duration // moving average over admitted writes
	nextRetry time.Time     // latest retry time given to a rejected write
}

func newWriteLimiter() *writeLimiter {
	return &writeLimiter{budget: budget{capacity: minWriteCapacity}, latency: targetWriteLatency / 10}
}

// acquire waits for capacity. The caller calls done when the write has ended. A
// rejected write gets nil.
func (l *writeLimiter) acquire(ctx context.Context, size int64) (done func()) {
	r := l.reserve(ctx, size, writeQueueTimeout)
	if r == nil {
		return nil
	}
	began := time.Now()
	return func() {
		l.adaptCapacity(size, time.Since(began), ctx.Err() != nil)
		r.Release()
	}
}

// adaptCapacity accounts for the latency of a finished write.
func (l *writeLimiter) adaptCapacity(size int64, took time.Duration, abandoned bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latency += (took - l.latency) / 8
	switch {
	case took > targetWriteLatency:
		// Over one round of writes, this scales the capacity by target/took.
		l.capacity = max(minWriteCapacity, l.capacity-size+int64(float64(size)*float64(targetWriteLatency)/float64(took)))
	case l.used >= l.capacity && !abandoned:
		// A fast write says nothing about capacity that was not in use.
		l.capacity = min(maxWriteCapacity, l.capacity+size-int64(float64(size)*float64(took)/float64(targetWriteLatency)))
	}
	l.admitQueued()
}

// retryDelay schedules the retry of a rejected write. Retries are spaced at the
// current throughput.
func (l *writeLimiter) retryDelay(size int64) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if l.nextRetry.Before(now) {
		l.nextRetry = now
	}
	l.nextRetry = l.nextRetry.Add(time.Duration(float64(l.latency) * float64(size) / float64(max(l.capacity, size))))
	if last := now.Add(maxRetryDelay); l.nextRetry.After(last) {
		l.nextRetry = last
		return maxRetryDelay/2 + rand.N(maxRetryDelay/2)
	}
	return max(l.nextRetry.Sub(now), shortRetry)
}
