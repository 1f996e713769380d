package client

import (
	"context"
	"fmt"
	"time"
)

// registerAccount adds the account of a recorder or tracker, and starts the ticker goroutine on first use.
// It returns false if the client is closed.
func (s *sender) registerAccount(a *account) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	now := time.Now()
	if !s.tickerStarted {
		s.tickerStarted = true
		s.openBucket = bucketOf(now)
		s.openBucketAtomic.Store(s.openBucket)
		s.jitter = s.random()
		s.wg.Go(s.runTicker)
	}
	a.nextFlush = s.nextFlushTime(a.flushEvery, now)
	s.accounts[a] = struct{}{}
	select {
	case s.wakeTicker <- struct{}{}:
	default:
	}
	return true
}

// unregisterAccount marks the account of a closed recorder or tracker for removal once all its deltas are
// resolved.
func (s *sender) unregisterAccount(a *account) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.retired = true
	s.removeClosedAccounts()
}

// removeClosedAccounts removes the accounts that are closed and have no unresolved deltas. The
// caller holds sender.mu.
func (s *sender) removeClosedAccounts() {
	for a := range s.accounts {
		if a.retired && len(a.held) == 0 && len(a.sealGroups()) == 0 {
			delete(s.accounts, a)
		}
	}
}

// listAccounts returns all registered accounts. The caller holds sender.mu.
func (s *sender) listAccounts() []*account {
	list := make([]*account, 0, len(s.accounts))
	for a := range s.accounts {
		list = append(list, a)
	}
	return list
}

// bucketOf returns the start of the bucket that contains t. It equals window.Width.Floor, but is
// faster because the width is a constant.
func bucketOf(t time.Time) int64 {
	s := t.Unix()
	into := s % bucketSeconds
	if into < 0 {
		into += bucketSeconds
	}
	return s - into
}

// nextFlushTime returns the end of the flush interval that contains now, plus jitter. Without
// jitter, all clients with synchronised clocks would send at once. The caller holds sender.mu.
func (s *sender) nextFlushTime(every time.Duration, now time.Time) time.Time {
	into := time.Duration(now.UnixNano() % int64(every))
	if into < 0 {
		into += every
	}
	return now.Add(every - into + time.Duration(s.jitter*jitterFraction*float64(every)))
}

// runTicker is the goroutine that rotates buckets and starts periodic flushes.
func (s *sender) runTicker() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		timer.Reset(s.tick())
		select {
		case <-s.ctx.Done():
			return
		case <-timer.C:
		case <-s.wakeTicker:
		}
	}
}

// tick rotates the bucket if it has ended and flushes the accounts that are due. It returns the
// time until the next tick.
func (s *sender) tick() time.Duration {
	now := time.Now()
	s.rotate(bucketOf(now))

	s.drainMu.Lock()
	s.mu.Lock()
	open := s.openBucket
	var due []*account
	for a := range s.accounts {
		if !a.nextFlush.After(now) {
			due = append(due, a)
		}
	}
	s.mu.Unlock()
	for _, a := range due {
		if a.flushEvery < bucketSeconds*time.Second {
			s.drainAccount(a, open)
		} else if r, ok := a.source.(*Recorder); ok {
			// The ended bucket has been held here for the jitter delay. Merge in the values that
			// Locals have flushed into it since.
			out := newDeltaList(a)
			out.late = true
			r.drainExplicit(out.emit)
			s.enqueue(out)
		}
	}
	s.drainMu.Unlock()

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range due {
		a.releaseHeld()
		a.nextFlush = s.nextFlushTime(a.flushEvery, now)
	}
	s.expireSpooled(now)
	s.dispatch()
	s.removeClosedAccounts()
	next := time.Unix(open+bucketSeconds, 0)
	for a := range s.accounts {
		if a.nextFlush.Before(next) {
			next = a.nextFlush
		}
	}
	return max(0, next.Sub(now))
}

// rotate makes the bucket that begins at start the current one, and drains the previous bucket. It
// does nothing if the bucket is already current.
func (s *sender) rotate(start int64) {
	s.drainMu.Lock()
	defer s.drainMu.Unlock()
	s.mu.Lock()
	old := s.openBucket
	s.openBucket = start
	s.openBucketAtomic.Store(start)
	accounts := s.listAccounts()
	if old != start {
		s.jitter = s.random()
	}
	s.mu.Unlock()
	if old == start {
		return
	}
	for _, a := range accounts {
		s.drainAccount(a, old)
	}
}

// drainAccount encodes and queues a source's values: its current bucket, which begins at start, and its
// explicit-time buckets. The caller holds sender.drainMu.
func (s *sender) drainAccount(a *account, start int64) {
	out := newDeltaList(a)
	a.source.drain(start, out.emit)
	s.enqueue(out)
}

// flushAll flushes all registered accounts. It implements Client.Flush.
func (s *sender) flushAll(ctx context.Context) error {
	if s.isClosed() {
		return ErrClosed
	}
	s.mu.Lock()
	accounts := s.listAccounts()
	s.mu.Unlock()
	return s.flush(ctx, accounts)
}

// flush sends the accounts' values, waits until they are resolved, and returns the losses since the
// last flush.
func (s *sender) flush(ctx context.Context, accounts []*account) error {
	unsent := s.sendAndWait(ctx, accounts)
	lost := s.takeLosses(accounts)
	if unsent == nil { // a nil *UnsentError would be a non-nil error
		return lost
	}
	return joinErrors(unsent, lost)
}

// sendAndWait sends the accounts' values and waits until they are acknowledged or lost. It returns
// nil unless ctx ends or the client is closed first.
func (s *sender) sendAndWait(ctx context.Context, accounts []*account) *UnsentError {
	s.drainMu.Lock()
	s.mu.Lock()
	open := s.openBucket
	s.mu.Unlock()
	for _, a := range accounts {
		s.drainAccount(a, open)
	}
	s.drainMu.Unlock()

	s.mu.Lock()
	var waits []*flushGroup
	for _, a := range accounts {
		a.releaseHeld()
		waits = append(waits, a.sealGroups()...)
	}
	s.dispatch()
	if len(waits) > 0 {
		s.conn.shortenBackoffs()
	}
	s.mu.Unlock()

	for _, e := range waits {
		select {
		case <-e.done:
			continue
		default: // check first, so that a finished group wins over an expired ctx
		}
		select {
		case <-e.done:
		case <-ctx.Done():
			return s.unsentError(accounts, context.Cause(ctx))
		case <-s.ctx.Done():
			return s.unsentError(accounts, ErrClosed)
		}
	}
	return nil
}

// takeLosses returns the accounts' losses since the last call.
func (s *sender) takeLosses(accounts []*account) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all losses
	for _, a := range accounts {
		for _, e := range a.newLosses {
			all.add(e)
		}
		a.newLosses = nil
	}
	s.removeClosedAccounts()
	return all.err()
}

// unsentError returns an error that sums up the accounts' unresolved values.
func (s *sender) unsentError(accounts []*account, cause error) *UnsentError {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := &UnsentError{Batches: uint64(s.inFlight), Err: cause}
	for _, a := range accounts {
		for _, p := range a.groups {
			e.Values += p.values
		}
	}
	if last := s.conn.lastError(); last != nil && classify(cause).outcome != outcomeDenied {
		e.Err = fmt.Errorf("%w; last try: %w", cause, wrapNoLeader(last))
	}
	return e
}
