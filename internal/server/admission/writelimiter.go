package admission

import (
	"context"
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

	// targetWriteLatency is the longest that an admitted write should take. Slower writes reduce
	// the write limiter's capacity.
	targetWriteLatency = 500 * time.Millisecond

	// The target latency of a write grows by its wait since its first attempt, divided by
	// waitPerExtraLatency, up to maxExtraLatency. All members share one log, so the member whose
	// clients wait longest thereby takes capacity from the others.
	waitPerExtraLatency = 16
	maxExtraLatency     = time.Second

	// maxRetryDelay bounds the time from the arrival of a rejected write to its retry. A longer delay
	// saves uploads, but a write that is away misses its turn.
	maxRetryDelay = 5 * time.Second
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
func (l *writeLimiter) acquire(ctx context.Context, size int64, firstArrival time.Time, timeout time.Duration) (done func()) {
	r := l.reserve(ctx, size, firstArrival, timeout)
	if r == nil {
		return nil
	}
	began := time.Now()
	target := targetWriteLatency + min(began.Sub(firstArrival)/waitPerExtraLatency, maxExtraLatency)
	return func() {
		l.adaptCapacity(size, time.Since(began), target, ctx.Err() != nil)
		r.Release()
	}
}

// adaptCapacity adjusts the capacity to the latency of a finished write.
func (l *writeLimiter) adaptCapacity(size int64, took, target time.Duration, abandoned bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.meanLatency += (took - l.meanLatency) / 8
	switch {
	case took > target:
		// The write was too slow, so shrink the capacity. Each write scales only its own bytes of
		// the capacity. If all running writes take twice the target latency, they together halve
		// the capacity.
		l.capacityBytes = max(minWriteCapacity, l.capacityBytes-size+int64(float64(size)*float64(target)/float64(took)))
	case l.usedBytes >= l.capacityBytes && !abandoned:
		// Grow the capacity only while it is fully used. A fast write at low load does not show
		// that more capacity would be fast too.
		l.capacityBytes = min(maxWriteCapacity, l.capacityBytes+size-int64(float64(size)*float64(took)/float64(target)))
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
	if excess := l.lastScheduledRetryAt.Sub(now) - maxRetryDelay; excess > 0 {
		// The schedule is full, so go through its second half again.
		l.lastScheduledRetryAt = now.Add(maxRetryDelay/2 + excess%(maxRetryDelay/2))
	}
	return max(l.lastScheduledRetryAt.Sub(now), shortRetryDelay)
}
