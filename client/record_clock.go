package client

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// burstCalls recording calls within one burstCountPeriod start a burst. With a higher rate,
	// busier programs get the right time after a freeze. With a lower one, fewer calls pay for
	// reading the clock.
	burstCalls       = 64
	burstCountPeriod = 10 * time.Millisecond

	// burstLength is how long calls skip the clock once a burst has started. A larger value saves
	// clock readings and timer wakeups. With a smaller one, a shorter idle time before a freeze is
	// enough.
	burstLength = 50 * time.Millisecond

	// maxRotationDelay is how late the ticker may start a bucket before a recording call does so. A
	// larger value leaves more values in the previous bucket. With a smaller one, a merely slow
	// ticker makes recording calls wait for the previous bucket to be encoded.
	maxRotationDelay = 100 * time.Millisecond

	// noBurst is not the start of any bucket.
	noBurst = -1
)

// burstDetector decides when recording may skip the clock. Reading the clock costs several times as
// much as recording a value, so a client that records at a high rate relies on the ticker instead.
type burstDetector struct {
	// bucketStart is the start of the current bucket during a burst, and otherwise noBurst. It is
	// not a flag, so that a Local can test both conditions with one load. Writers hold mu.
	bucketStart atomic.Int64

	_ [56]byte // padding against false sharing, since every recording call loads bucketStart

	mu        sync.Mutex  // guards the fields below
	timer     *time.Timer // ends the burst
	period    int64       // the wall time of the last call, divided by burstCountPeriod
	callCount int         // calls in that period, since the last burst
}

// init must be called before any other method.
func (b *burstDetector) init() {
	b.bucketStart.Store(noBurst)
	b.timer = time.AfterFunc(time.Hour, b.end)
	b.timer.Stop()
}

func (b *burstDetector) isActive() bool { return b.bucketStart.Load() != noBurst }

// countCall counts a recording call that has read the clock, and starts a burst if the rate of such
// calls is high.
func (b *burstDetector) countCall(now time.Time, openBucketStart *atomic.Int64) {
	b.mu.Lock()
	defer b.mu.Unlock()

	// Use the wall clock. The monotonic clock may stop during a freeze, and the calls of many short
	// runs would then add up to a burst.
	if period := now.UnixNano() / int64(burstCountPeriod); period != b.period {
		b.period = period
		b.callCount = 0
	}
	b.callCount++

	if b.callCount == burstCalls {
		// Load under mu. If the bucket changes after the load, rotateBucket then ends this burst.
		b.bucketStart.Store(openBucketStart.Load())
		b.timer.Reset(burstLength)
	}
}

// end ends any burst, so that the next recording calls read the clock.
func (b *burstDetector) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bucketStart.Store(noBurst)
	b.callCount = 0
	b.timer.Stop()
}

// prepareBucket precedes each recording of values without a timestamp. Outside a burst, it makes
// sure that the current bucket is that of the present time. The caller holds no lock.
func (s *sender) prepareBucket() {
	if !s.burst.isActive() {
		s.checkClockAndCountCall()
	}
}

// checkClockAndCountCall is the slow path of prepareBucket, which must be small enough to be inlined.
func (s *sender) checkClockAndCountCall() {
	now := s.now()
	s.rotateBucketIfOverdue(now)
	s.burst.countCall(now, &s.lockFreeOpenBucketStart)
}

// rotateBucketIfOverdue starts the bucket of the present time if the ticker should have done so by
// now. That happens after a freeze, when the first values can overtake the ticker. If the monotonic
// clock has stopped too, the ticker is up to ten seconds late. The caller holds no lock.
func (s *sender) rotateBucketIfOverdue(now time.Time) {
	if !s.isRotationOverdue(now) {
		return
	}
	s.drainMu.Lock()
	defer s.drainMu.Unlock()
	s.rotateBucket()
}

func (s *sender) isRotationOverdue(now time.Time) bool {
	return now.UnixNano() >= s.rotationDeadlineNanos.Load()
}

// setRotationDeadline lets recording calls use the bucket that begins at start until it is overdue.
func (s *sender) setRotationDeadline(start int64) {
	s.rotationDeadlineNanos.Store(time.Unix(start+bucketSeconds, 0).Add(maxRotationDelay).UnixNano())
}
