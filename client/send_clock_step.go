package client

import (
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// stepDetector holds the state of checkClockStep.
type stepDetector struct {
	origin        time.Time // of clockReading.monotonic
	last          clockReading
	nextWarningAt time.Duration // on the monotonic clock
}

// clockReading holds the node's clocks at one moment.
type clockReading struct {
	wall      time.Time // without a monotonic reading; zero if the clocks were not read
	monotonic time.Duration
	uptime    time.Duration // unlike monotonic, it advances during a suspend; 0 if unknown
}

// stepSince returns how far the wall clock has been set forward since an earlier reading, or back if
// negative. It returns 0 if that is tolerable.
func (r clockReading) stepSince(earlier clockReading) time.Duration {
	elapsed := r.wall.Sub(earlier.wall)
	step := elapsed - (r.monotonic - earlier.monotonic)
	wasSuspended := r.uptime != 0 && (elapsed-(r.uptime-earlier.uptime)).Abs() <= api.MaxClockSkew

	if earlier.wall.IsZero() || step.Abs() <= api.MaxClockSkew || wasSuspended {
		return 0
	}
	return step
}

// checkClockStep logs a step of the clock while values are unsent. Their times may be wrong, and the
// cluster cannot notice that once the clock is right. The caller holds sender.mu.
func (s *sender) checkClockStep() {
	d := &s.steps
	now := clockReading{wall: s.now().Round(0), monotonic: time.Since(d.origin), uptime: readUptime()}
	step := now.stepSince(d.last)
	d.last = now

	// A process that is frozen between its calls may see a step every time.
	if step == 0 || s.queue.pendingBytes == 0 || now.monotonic < d.nextWarningAt {
		return
	}
	d.nextWarningAt = now.monotonic + time.Minute
	s.log.Warn("local clock has jumped; if it was wrong before, unsent values will land in other windows", "step", step.Round(time.Second))
}
