package admission

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	// The write limiter's capacity stays between minWriteCapacity and maxWriteCapacity. The
	// capacity is the total decompressed size of the large writes that may run at once. With more
	// capacity, writes would only queue on the leader. With less, the Raft log would be idle.
	maxWriteCapacity = 4 << 20
	minWriteCapacity = 256 << 10

	// LargeWriteBytes is the smallest size of a write that must pass the write limiter. Smaller
	// writes are coalesced instead.
	LargeWriteBytes = 16 << 10

	// writeQueueTimeout bounds the wait for capacity. A longer wait absorbs longer
	// bursts, but admits writes whose clients are about to give up.
	writeQueueTimeout = time.Second

	// targetWriteLatency is the longest that an admitted write should take. Slower writes reduce
	// the write limiter's capacity.
	targetWriteLatency = 500 * time.Millisecond

	// maxRetryDelay bounds the Retry-After of rejected writes.
	maxRetryDelay = 30 * time.Second
)

// writeLimiter limits how many bytes of large writes run at once. It adapts the limit so that a
// write commits within targetWriteLatency. Further writes wait in a queue, still compressed. A
// write that waits too long is rejected with a retry delay.
//
// Each member limits its own clients. The leader does not limit forwarded writes again.
type writeLimiter struct {
	byteBudget                         // the mutex of byteBudget also guards the other fields of writeLimiter
	meanLatency          time.Duration // moving average of the latency of admitted writes
	lastScheduledRetryAt time.Time     // latest retry time given to a rejected write
}

func newWriteLimiter() *writeLimiter {
	return &writeLimiter{byteBudget: byteBudget{capacityBytes: minWriteCapacity}, meanLatency: targetWriteLatency / 10}
}

// acquire waits for capacity for a write of size bytes, and returns nil if the wait times out.
// Otherwise the caller must call done when the write has ended.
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

// adaptCapacity adjusts the capacity to the latency of a finished write.
func (l *writeLimiter) adaptCapacity(size int64, took time.Duration, abandoned bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.meanLatency += (took - l.meanLatency) / 8
	switch {
	case took > targetWriteLatency:
		// The write was too slow, so shrink the capacity. Each write scales only its own bytes of
		// the capacity. If all running writes take twice the target latency, they together halve
		// the capacity.
		l.capacityBytes = max(minWriteCapacity, l.capacityBytes-size+int64(float64(size)*float64(targetWriteLatency)/float64(took)))
	case l.usedBytes >= l.capacityBytes && !abandoned:
		// Grow the capacity only while it is fully used. A fast write at low load does not show
		// that more capacity would be fast too.
		l.capacityBytes = min(maxWriteCapacity, l.capacityBytes+size-int64(float64(size)*float64(took)/float64(targetWriteLatency)))
	}
	l.admitQueued()
}

// scheduleRetry returns the retry delay for a rejected write. It spaces the retries of successive
// writes according to the current throughput.
func (l *writeLimiter) scheduleRetry(size int64) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if l.lastScheduledRetryAt.Before(now) {
		l.lastScheduledRetryAt = now
	}
	l.lastScheduledRetryAt = l.lastScheduledRetryAt.Add(time.Duration(float64(l.meanLatency) * float64(size) / float64(max(l.capacityBytes, size))))
	if last := now.Add(maxRetryDelay); l.lastScheduledRetryAt.After(last) {
		l.lastScheduledRetryAt = last
		return maxRetryDelay/2 + rand.N(maxRetryDelay/2)
	}
	return max(l.lastScheduledRetryAt.Sub(now), shortRetryDelay)
}
