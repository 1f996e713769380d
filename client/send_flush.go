package client

import (
	"context"
	"fmt"
	"time"
)

// registerSource adds the account of a recorder or tracker, and starts the ticker goroutine on first use.
// It returns false if the client is closed.
func (s *sender) registerSource(a *sourceState) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	now := time.Now()
	if !s.tickerStarted {
		s.tickerStarted = true
		s.openBucketStart = bucketOf(now)
		s.openBucketStartAtomic.Store(s.openBucketStart)
		s.flushJitter = s.randomFloat()
		s.wg.Go(s.runTicker)
	}
	a.nextFlushAt = s.nextFlushTime(a.flushEvery, now)
	s.sources[a] = struct{}{}
	select {
	case s.wakeTicker <- struct{}{}:
	default:
	}
	return true
}

// unregisterSource marks the account of a closed recorder or tracker for removal once all its deltas are
// resolved.
func (s *sender) unregisterSource(a *sourceState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.sourceClosed = true
	s.removeClosedSources()
}

// removeClosedSources removes the accounts that are closed and have no unresolved deltas. The
// caller holds sender.mu.
func (s *sender) removeClosedSources() {
	for a := range s.sources {
		if a.sourceClosed && len(a.deltasAwaitingFlush) == 0 && len(a.sealFlushGroups()) == 0 {
			delete(s.sources, a)
		}
	}
}

// listSources returns all registered accounts. The caller holds sender.mu.
func (s *sender) listSources() []*sourceState {
	list := make([]*sourceState, 0, len(s.sources))
	for a := range s.sources {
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
	return now.Add(every - into + time.Duration(s.flushJitter*jitterFraction*float64(every)))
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
	s.rotateBucket(bucketOf(now))

	s.drainMu.Lock()
	s.mu.Lock()
	open := s.openBucketStart
	var due []*sourceState
	for a := range s.sources {
		if !a.nextFlushAt.After(now) {
			due = append(due, a)
		}
	}
	s.mu.Unlock()
	for _, a := range due {
		if a.flushEvery < bucketSeconds*time.Second {
			s.drainSource(a, open)
		} else if r, ok := a.source.(*Recorder); ok {
			// The ended bucket has been held here for the jitter delay. Merge in the values that
			// Locals have flushed into it since.
			out := newDeltaList(a)
			out.forDrainedBuckets = true
			r.drainTimestamped(out.emit)
			s.enqueue(out)
		}
	}
	s.drainMu.Unlock()

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range due {
		a.queueDeltasAwaitingFlush()
		a.nextFlushAt = s.nextFlushTime(a.flushEvery, now)
	}
	s.dropExpiredSpoolData(now)
	s.startQueuedBatches()
	s.removeClosedSources()
	next := time.Unix(open+bucketSeconds, 0)
	for a := range s.sources {
		if a.nextFlushAt.Before(next) {
			next = a.nextFlushAt
		}
	}
	return max(0, next.Sub(now))
}

// rotateBucket makes the bucket that begins at start the current one, and drains the previous bucket. It
// does nothing if the bucket is already current.
func (s *sender) rotateBucket(start int64) {
	s.drainMu.Lock()
	defer s.drainMu.Unlock()
	s.mu.Lock()
	old := s.openBucketStart
	s.openBucketStart = start
	s.openBucketStartAtomic.Store(start)
	accounts := s.listSources()
	if old != start {
		s.flushJitter = s.randomFloat()
	}
	s.mu.Unlock()
	if old == start {
		return
	}
	for _, a := range accounts {
		s.drainSource(a, old)
	}
}

// drainSource encodes and queues a source's values: its current bucket, which begins at start, and its
// explicit-time buckets. The caller holds sender.drainMu.
func (s *sender) drainSource(a *sourceState, start int64) {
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
	accounts := s.listSources()
	s.mu.Unlock()
	return s.flush(ctx, accounts)
}

// flush sends the accounts' values, waits until they are resolved, and returns the losses since the
// last flush.
func (s *sender) flush(ctx context.Context, accounts []*sourceState) error {
	unsent := s.sendAndWait(ctx, accounts)
	lost := s.takeUnreportedLosses(accounts)
	if unsent == nil { // a nil *UnsentError would be a non-nil error
		return lost
	}
	return joinErrors(unsent, lost)
}

// sendAndWait sends the accounts' values and waits until they are acknowledged or lost. It returns
// nil unless ctx ends or the client is closed first.
func (s *sender) sendAndWait(ctx context.Context, accounts []*sourceState) *UnsentError {
	s.drainMu.Lock()
	s.mu.Lock()
	open := s.openBucketStart
	s.mu.Unlock()
	for _, a := range accounts {
		s.drainSource(a, open)
	}
	s.drainMu.Unlock()

	s.mu.Lock()
	var waits []*flushGroup
	for _, a := range accounts {
		a.queueDeltasAwaitingFlush()
		waits = append(waits, a.sealFlushGroups()...)
	}
	s.startQueuedBatches()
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

// takeUnreportedLosses returns the accounts' losses since the last call.
func (s *sender) takeUnreportedLosses(accounts []*sourceState) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all lostValueTotals
	for _, a := range accounts {
		for _, e := range a.unreportedLosses {
			all.add(e)
		}
		a.unreportedLosses = nil
	}
	s.removeClosedSources()
	return all.err()
}

// unsentError returns an error that sums up the accounts' unresolved values.
func (s *sender) unsentError(accounts []*sourceState, cause error) *UnsentError {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := &UnsentError{Batches: uint64(s.batchesInFlight), Err: cause}
	for _, a := range accounts {
		for _, p := range a.flushGroups {
			e.Values += p.pendingValueCount
		}
	}
	if last := s.conn.lastError(); last != nil && classifyError(cause).kind != outcomeDenied {
		e.Err = fmt.Errorf("%w; last try: %w", cause, wrapNoLeader(last))
	}
	return e
}
