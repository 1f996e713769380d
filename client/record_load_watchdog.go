package client

import (
	"context"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

const (
	// loadWaitReportInterval is the minimum time between two calls of LoadOptions.OnWait.
	loadWaitReportInterval = time.Second

	// loadMaxRetryDelay caps the extension of a Load's timeout when a member requests a retry
	// delay. Members request at most half this value. A larger value lets a faulty server stall a
	// load for longer.
	loadMaxRetryDelay = time.Minute

	// loadAbortGracePeriod is how long a Load still waits for its batches in flight after a batch
	// fails or the client is closed. A larger value delays the error. A smaller one leaves more
	// ingested batches out of LoadStats.
	loadAbortGracePeriod = time.Second
)

// LoadWait describes a Load that is waiting for the cluster. It is passed to LoadOptions.OnWait.
type LoadWait struct {
	// Acknowledged is the number of values in all batches acknowledged so far. Load.Stats may lag
	// behind it, because Stats counts batches only in the order in which they were sent.
	Acknowledged uint64

	// Stalled is the time since the last acknowledgement, or since the Load began to
	// send after a pause.
	Stalled time.Duration

	// Err is the error of the last failed attempt. It is nil if the cluster is only slow.
	Err error

	// Busy reports whether Err is a temporary rejection because of overload or a limit.
	Busy bool
}

// loadWatchdog aborts a Load when none of its batches makes progress.
//
// One batch may be rejected many times while the others advance, because all compete for the
// cluster's capacity. The batches therefore share one deadline, on a waitClock:
//
//	last acknowledgement + timeout + longest retry delay requested since then
//
// Adding the retry delay lets a batch wait longer than the timeout if the cluster requests it. Only
// the longest delay is added, so that the load still ends if the cluster rejects everything.
type loadWatchdog struct {
	timeout    time.Duration
	clock      *waitClock      // restarted at lastProgressAt
	ctx        context.Context // cancelled when the load fails, with the error as its cause
	cancelLoad context.CancelCauseFunc

	mu sync.Mutex
	// fires when no batch has been acknowledged for too long; runs only while batches are in flight
	timer         *time.Timer
	inFlightCount int
	ackedValues   uint64
	// time of the last acknowledgement, or when sending resumed after no batch was in flight
	lastProgressAt time.Time
	// longest retry delay that the cluster has requested since lastProgressAt; it extends the
	// timeout
	longestRetryDelay time.Duration
	retryAt           time.Time // time by which all retry delays that the cluster requested have passed
	lastErr           error     // error of the last failed attempt
	lastErrAt         time.Time
	// error passed to abort; the load fails with it after loadAbortGracePeriod
	abortErr error
}

func newLoadWatchdog(timeout time.Duration) *loadWatchdog {
	w := &loadWatchdog{timeout: timeout, clock: newWaitClock()}
	w.ctx, w.cancelLoad = context.WithCancelCause(context.Background())
	return w
}

// startBatch returns the context for all attempts at a batch. The caller calls done when the batch
// has ended.
func (w *loadWatchdog) startBatch(ctx context.Context) (_ context.Context, done func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inFlightCount++; w.inFlightCount == 1 {
		w.lastProgressAt, w.longestRetryDelay = time.Now(), 0
		w.clock.restart()
		wait := w.timeout
		if w.abortErr != nil { // The load is already being aborted, so give this batch only a short time to finish.
			wait = loadAbortGracePeriod
		}
		w.timer = time.AfterFunc(wait, w.onTimeout)
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(w.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.inFlightCount--; w.inFlightCount == 0 {
			w.timer.Stop()
		}
	}
}

// recordAck restarts the timeout after a batch was acknowledged. values is the number of values in
// the batch.
func (w *loadWatchdog) recordAck(values uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ackedValues += values
	w.lastProgressAt = time.Now()
	w.clock.restart()
	// Other batches may still be waiting out a retry delay. Add the remainder of that delay to the
	// restarted timeout.
	w.longestRetryDelay = max(0, w.retryAt.Sub(w.lastProgressAt))
	w.resetTimer()
}

// recordFailedAttempt stores the error of an attempt, and extends the deadline by the retry delay that
// it requests.
func (w *loadWatchdog) recordFailedAttempt(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastErr, w.lastErrAt = err, time.Now()
	detail, _ := api.FromError(err)
	if !isOverloadError(err) || detail.GetRetryAfterMs() <= 0 {
		return
	}
	delay := time.Duration(min(detail.GetRetryAfterMs(), loadMaxRetryDelay.Milliseconds())) * time.Millisecond
	delay += backoffMaxForeground // allow for the jitter that backOff adds
	if at := w.lastErrAt.Add(delay); at.After(w.retryAt) {
		w.retryAt = at
	}
	w.longestRetryDelay = max(w.longestRetryDelay, delay)
	w.resetTimer()
}

// isOverloadError reports whether err is a temporary rejection because of overload or a limit.
func isOverloadError(err error) bool {
	return connect.CodeOf(err) == connect.CodeResourceExhausted && classifyError(err).kind == failureRetryable
}

// resetTimer moves the timer to the current deadline. mu is held.
func (w *loadWatchdog) resetTimer() {
	if w.abortErr == nil {
		w.timer.Reset(w.timeLeft())
	}
}

// timeLeft returns 0 once the deadline has passed. mu is held.
func (w *loadWatchdog) timeLeft() time.Duration {
	return w.clock.timeLeft(0, max(w.timeout, w.timeout+w.longestRetryDelay)) // the sum may overflow
}

// abort makes the load fail with err. It first gives the batches in flight loadAbortGracePeriod to
// finish.
func (w *loadWatchdog) abort(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.abortErr == nil && w.inFlightCount > 0 {
		w.abortErr = err
		w.timer.Reset(loadAbortGracePeriod)
	}
}

func (w *loadWatchdog) onTimeout() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.abortErr != nil {
		w.cancelLoad(w.abortErr)
		return
	}
	if w.inFlightCount == 0 {
		return // the last batch has just ended
	}
	if left := w.timeLeft(); left > 0 {
		w.timer.Reset(left)
		return
	}

	stalled := time.Since(w.lastProgressAt).Round(time.Millisecond)
	err := fmt.Errorf("%w: no batch was acknowledged for %v: %w", errOutcomeUnknown, stalled, context.DeadlineExceeded)
	if last := w.lastErrSince(w.lastProgressAt); last != nil {
		err = fmt.Errorf("%w; last try: %w", err, last)
	}
	w.cancelLoad(rpcErrorToClientError(err))
}

// lastErrSince returns the error of the last failed attempt, or nil if that was before t. mu is held.
func (w *loadWatchdog) lastErrSince(t time.Time) error {
	if w.lastErrAt.Before(t) {
		return nil
	}
	return w.lastErr
}

// waitStatus describes the current wait, for LoadOptions.OnWait. The batches in flight count as
// delayed if an attempt has failed recently, or if none was acknowledged for
// loadWaitReportInterval.
func (w *loadWatchdog) waitStatus() (wait LoadWait, delayed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	wait = LoadWait{Acknowledged: w.ackedValues, Stalled: now.Sub(w.lastProgressAt)}
	wait.Err = w.lastErrSince(now.Add(-max(wait.Stalled, loadWaitReportInterval)))
	if w.retryAt.After(now) {
		wait.Err = w.lastErr
	}
	wait.Busy = isOverloadError(wait.Err)
	return wait, w.inFlightCount > 0 && (wait.Err != nil || wait.Stalled >= loadWaitReportInterval)
}

// waitForBatch waits until b has ended, and calls OnWait meanwhile.
func (l *Load) waitForBatch(b *loadBatch) {
	for l.options.OnWait != nil {
		select {
		case <-b.done:
			return
		case <-time.After(time.Until(l.nextWaitReportAt)):
		}
		l.nextWaitReportAt = time.Now().Add(loadWaitReportInterval)
		if wait, delayed := l.watchdog.waitStatus(); delayed && l.err == nil {
			l.options.OnWait(wait)
		}
	}
	<-b.done
}
