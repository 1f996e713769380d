package storage

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// stopSignal tells readers and waiters that the DB has been closed or has failed.
type stopSignal struct {
	stopOnce  sync.Once
	stopped   chan struct{}
	stopCause error // set before stopped is closed
}

// stop gives the signal. It returns false, and keeps the earlier cause, if it was given before.
func (s *stopSignal) stop(cause error) (first bool) {
	s.stopOnce.Do(func() {
		s.stopCause, first = cause, true
		close(s.stopped)
	})
	return first
}

// stoppedError returns the cause of the stop, or nil before it.
func (s *stopSignal) stoppedError() error {
	select {
	case <-s.stopped:
		return s.stopCause
	default:
		return nil
	}
}

// checkAborted returns an error if ctx is done or the DB has stopped.
func (s *stopSignal) checkAborted(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	default:
		return s.stoppedError()
	}
}

// readerSet tracks open readers of the file. The zero value is empty.
type readerSet[R comparable] struct {
	mu       sync.Mutex
	openedAt map[R]time.Time
}

func (o *readerSet[R]) add(reader R) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.openedAt == nil {
		o.openedAt = make(map[R]time.Time)
	}
	o.openedAt[reader] = time.Now()
}

func (o *readerSet[R]) remove(reader R) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.openedAt, reader)
}

func (o *readerSet[R]) stats() (n int, oldest time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, since := range o.openedAt {
		oldest = max(oldest, time.Since(since))
	}
	return len(o.openedAt), oldest
}

func (o *readerSet[R]) list() []R {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.openedAt))
}
