package client

import (
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// uptimeLifetime is how long clock readings reuse the uptime, which costs a system call. A larger value adds to the
// error of a whole second that the uptime has anyway.
const uptimeLifetime = 100 * time.Millisecond

// stepDetector notices that the wall clock has been set.
type stepDetector struct {
	origin        time.Time // of clockReading.monotonic
	last          clockReading
	nextWarningAt time.Duration // on the monotonic clock

	withFreshUptime atomic.Pointer[clockReading] // the last reading that has read the uptime; needs no lock
}

// clockReading holds the node's clocks at one moment.
type clockReading struct {
	wall      time.Time
	monotonic time.Duration
	uptime    time.Duration // unlike monotonic, it advances during a suspend; 0 if unknown
}

// stepSince returns how far the wall clock has been set forward since an earlier reading, or back if
// negative. It returns 0 if that is tolerable.
func (r clockReading) stepSince(earlier clockReading) time.Duration {
	elapsed := r.wall.Round(0).Sub(earlier.wall.Round(0))
	step := elapsed - (r.monotonic - earlier.monotonic)
	wasSuspended := r.uptime != 0 && (elapsed-(r.uptime-earlier.uptime)).Abs() <= api.MaxClockSkew

	if step.Abs() <= api.MaxClockSkew || wasSuspended {
		return 0
	}
	return step
}

func (s *sender) readClocks() clockReading {
	steps := &s.nodeClock.steps
	now := clockReading{wall: s.now(), monotonic: time.Since(steps.origin)}

	// A suspend stops the monotonic clock, so only the wall clock shows that the uptime has advanced.
	fresh := steps.withFreshUptime.Load()
	if fresh != nil && now.monotonic-fresh.monotonic < uptimeLifetime && now.wall.Round(0).Sub(fresh.wall).Abs() < uptimeLifetime {
		now.uptime = fresh.uptime
		return now
	}

	now.uptime = readUptime()
	steps.withFreshUptime.Store(new(now))
	return now
}

// hasUnhandledStep reports whether the clock has been set since the current bucket began. The caller holds sender.mu.
func (s *sender) hasUnhandledStep() bool {
	return s.readClocks().stepSince(s.nodeClock.steps.last) != 0
}

// handleClockStep ends the current bucket if the clock has been set. The caller holds no lock.
func (s *sender) handleClockStep() {
	s.mu.Lock()
	hasStep := s.hasUnhandledStep()
	s.mu.Unlock()

	if hasStep {
		s.drainMu.Lock()
		defer s.drainMu.Unlock()
		s.rotateBucket()
	}
}

// beginClockPeriod adapts the offset and the undated values if the clock has been set before the reading now. All
// values from before that reading must have been queued. The caller holds sender.mu.
func (s *sender) beginClockPeriod(now clockReading) {
	c := &s.nodeClock
	step := now.stepSince(c.steps.last)
	c.steps.last = now
	if step == 0 {
		return
	}

	// A step forward may be the end of a freeze, which leaves the earlier times right. It is a correction only if the
	// clock was that far behind, within the tolerances of the sample and the step, or had an impossible time.
	wasBehind := step <= -c.ahead+2*api.MaxClockSkew && c.ahead < 0 || predatesDmt(now.wall.Add(-step).Unix(), now.wall)
	for d := range s.listUncertainDeltas(undated) {
		switch {
		case step < 0:
			// The step may undo an earlier one, with which d has not moved.
			remaining := c.skippedSteps[d] + step
			s.shiftDelta(d, min(0, remaining), undated)
			c.skippedSteps[d] = max(0, remaining)
		case wasBehind:
			s.shiftDelta(d, step, undated)
		default:
			c.skippedSteps[d] += step
		}
	}
	c.ahead = min(0, c.ahead+step)

	// No freeze sets a clock back, so the agreed time continues until the cluster says otherwise.
	s.shiftDeltas(corrected, 0, dated)
	c.isKnown = c.isKnown && c.wasAgreed && step < 0
	if c.isKnown {
		c.offset = roundToBuckets(c.offset - step)
	}
	c.needsStatus = c.wasAgreed || step < 0

	// A process that is frozen between its calls may see a step every time.
	if s.queue.pendingBytes > 0 && now.monotonic >= c.steps.nextWarningAt {
		c.steps.nextWarningAt = now.monotonic + time.Minute
		s.log.Warn("local clock has jumped", "step", step.Round(time.Second))
	}
}
