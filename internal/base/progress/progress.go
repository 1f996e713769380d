// Package progress supervises operations whose duration grows with the amount of data. No fixed timeout
// suits them, so a Watchdog limits only the time without progress. Log shows that they are running.
package progress

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// StallError means that an operation made no progress for Limit. It matches context.DeadlineExceeded.
type StallError struct{ Limit time.Duration }

func (e *StallError) Error() string { return "no progress for " + window.FormatDuration(e.Limit) }

func (e *StallError) Unwrap() error { return context.DeadlineExceeded }

// Watchdog is a deadline that progress extends. It is safe for concurrent use.
type Watchdog struct {
	limit time.Duration
	timer *time.Timer

	mu       sync.Mutex // guards hasEnded, and orders the changes of timer
	hasEnded bool
}

// NewWatchdog starts a Watchdog. If limit passes without a call of Advance, it calls onStall once, in
// its own goroutine, with a *StallError. A context.CancelCauseFunc can serve as onStall.
func NewWatchdog(limit time.Duration, onStall func(error)) *Watchdog {
	w := &Watchdog{limit: limit}
	w.timer = time.AfterFunc(limit, func() {
		if w.end() {
			onStall(&StallError{limit})
		}
	})
	return w
}

// Advance records progress, which restarts the wait. It has no effect after a stall or Stop.
func (w *Watchdog) Advance() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.hasEnded {
		w.timer.Reset(w.limit)
	}
}

// Pause suspends the wait until the next call of Advance.
func (w *Watchdog) Pause() { w.timer.Stop() }

// Stop ends the Watchdog. It is idempotent, and does not wait for a running onStall.
func (w *Watchdog) Stop() {
	w.end()
	w.timer.Stop()
}

// end reports whether the Watchdog was still running.
func (w *Watchdog) end() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	wasRunning := !w.hasEnded
	w.hasEnded = true
	return wasRunning
}

// Every calls f after each interval, until stop is called. stop is idempotent, and waits for a running f.
func Every(interval time.Duration, f func()) (stop func()) {
	// lock guards timer and isStopped, and is held while f runs. f may block, and a wait for a mutex would stop
	// the fake time of package clustertest.
	lock := make(chan struct{}, 1)
	var timer *time.Timer
	isStopped := false

	lock <- struct{}{}
	defer func() { <-lock }()
	timer = time.AfterFunc(interval, func() {
		lock <- struct{}{}
		defer func() { <-lock }()
		if !isStopped {
			f()
			timer.Reset(interval)
		}
	})

	return func() {
		lock <- struct{}{}
		defer func() { <-lock }()
		isStopped = true
		timer.Stop()
	}
}

// LogInterval is the time between two messages of Log. A shorter one fills the log during an operation
// of hours, and a longer one leaves an operator in doubt for longer.
const LogInterval = 10 * time.Second

// Log logs msg with the elapsed time after each LogInterval, until stop is called. A short operation thus
// logs nothing. If counters is not nil, it returns further attributes, and runs in another goroutine.
func Log(log *slog.Logger, msg string, counters func() []any) (stop func()) {
	began := time.Now()
	return Every(LogInterval, func() {
		var attributes []any
		if counters != nil {
			attributes = counters()
		}
		log.Info(msg, append(attributes, "elapsed", time.Since(began).Round(time.Second))...)
	})
}
