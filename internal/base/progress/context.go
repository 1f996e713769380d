package progress

import (
	"context"
	"errors"
	"sync"
	"time"
)

// pollsPerLimit is how often WithTimeout looks for progress within its limit. With fewer polls it would miss more
// progress that is reported only while it lasts.
const pollsPerLimit = 4

// WithTimeout is like context.WithTimeout, but counts limit from the latest time that progressAt has returned, if that
// is later than the call. progressAt runs in another goroutine. The context has only the deadline of its parent.
func WithTimeout(parent context.Context, limit time.Duration, progressAt func() time.Time) (context.Context, context.CancelFunc) {
	inner, cancel := context.WithCancelCause(parent)

	var mu sync.Mutex // guards timer and latest
	var timer *time.Timer
	latest := time.Now()
	interval := max(limit/pollsPerLimit, time.Millisecond)

	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(interval, func() {
		mu.Lock()
		defer mu.Unlock()
		if at := progressAt(); at.After(latest) {
			latest = at
		}

		if left := limit - time.Since(latest); left > 0 && inner.Err() == nil {
			timer.Reset(min(left, interval))
		} else {
			cancel(context.DeadlineExceeded)
		}
	})

	return timeoutContext{parent, inner}, func() {
		cancel(nil)
		timer.Stop()
	}
}

// timeoutContext ends with inner, but reports a timeout as such. Value bypasses inner, or else derived contexts
// would find it and inherit context.Canceled.
type timeoutContext struct {
	context.Context
	inner context.Context
}

func (c timeoutContext) Done() <-chan struct{} { return c.inner.Done() }

func (c timeoutContext) Err() error {
	err := c.inner.Err()
	if err != nil && errors.Is(context.Cause(c.inner), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

// AfterFunc saves package context a goroutine for each derived context.
func (c timeoutContext) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.inner, f) }
