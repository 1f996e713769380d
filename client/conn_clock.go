package client

import (
	"context"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

// stoppedClockPollInterval is the shortest time between two checks of a waitClock that stands still.
const stoppedClockPollInterval = 100 * time.Millisecond

// waitClock measures the time for which a caller has waited in vain. It stands still while a long attempt makes
// progress. The first Options.Timeout of each attempt always count, so attempts that keep failing still use up a
// limit. It is safe for concurrent use.
type waitClock struct {
	mu            sync.Mutex    // guards the fields below
	elapsed       time.Duration // the reading at updatedAt
	updatedAt     time.Time
	longAttempts  int
	lastSuccessAt time.Duration // a reading
}

func newWaitClock() *waitClock { return &waitClock{updatedAt: time.Now()} }

// update brings c.elapsed up to date, and returns it. The caller holds c.mu.
func (c *waitClock) update() time.Duration {
	now := time.Now()
	if c.longAttempts == 0 {
		c.elapsed += now.Sub(c.updatedAt)
	}
	c.updatedAt = now
	return c.elapsed
}

// restart begins all limits anew, after a success.
func (c *waitClock) restart() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastSuccessAt = c.update()
}

// timeLeft returns when to check again whether limit has passed since the reading from, and since the last restart.
// It returns 0 once it has.
func (c *waitClock) timeLeft(from, limit time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()

	waited := c.update() - max(from, c.lastSuccessAt)
	if c.longAttempts > 0 {
		return max(limit-waited, stoppedClockPollInterval)
	}
	return max(limit-waited, 0)
}

// withLimit returns a context that ends with the cause context.DeadlineExceeded when limit has passed on this clock
// without a restart.
func (c *waitClock) withLimit(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	c.mu.Lock()
	from := c.update()
	c.mu.Unlock()

	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for left := limit; left > 0; left = c.timeLeft(from, limit) {
			if !throttle.Sleep(ctx, left) {
				return
			}
		}
		cancel(context.DeadlineExceeded)
	})

	return ctx, func() {
		cancel(nil)
		watcher.Wait()
	}
}

// withDefaultLimit is withLimit, unless ctx has a deadline.
func (c *waitClock) withDefaultLimit(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return c.withLimit(ctx, limit)
}

// beginAttempt stops the clock from when the attempt has both progressed and lasted for timeout, until end is called.
func (c *waitClock) beginAttempt(timeout time.Duration) (onProgress, end func()) {
	var hasProgressed, isOld, hasEnded, stopsClock bool // guarded by c.mu

	set := func(flag *bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.update()
		*flag = true

		c.longAttempts -= boolToInt(stopsClock)
		stopsClock = hasProgressed && isOld && !hasEnded
		c.longAttempts += boolToInt(stopsClock)
	}

	timer := time.AfterFunc(timeout, func() { set(&isOld) })
	return func() { set(&hasProgressed) }, func() {
		timer.Stop()
		set(&hasEnded)
	}
}
