package client

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// maxSpreadDecrease is how far the send spread may shrink from one bucket to the next. A new leader
// requests too little until it has seen all clients, which must not make them all send at once.
const maxSpreadDecrease = time.Second

// registerSource registers a recorder or tracker for periodic flushes, and starts the ticker
// goroutine on first use. It returns false if the client is closed.
func (s *sender) registerSource(a *sourceState) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	now := s.now()
	if !s.tickerStarted {
		s.tickerStarted = true
		s.openBucketStart = bucketStartOf(now)
		s.lockFreeOpenBucketStart.Store(s.openBucketStart)
		s.setRotationDeadline(s.openBucketStart)
		s.beginClockPeriod(s.readClocks())
		s.flushJitter = s.randomFloat()
		s.wg.Go(s.runTicker)
		s.wg.Go(s.compareClocksEarly)
	}
	if _, ok := s.sources[a]; !ok {
		s.scheduleFlush(a, now)
		s.sources[a] = struct{}{}
	}
	a.isReleased.Store(false)

	// The ticker visits every source, and runs at the end of the bucket anyway.
	if s.nextFlushTime(a).Before(time.Unix(s.openBucketStart+bucketSeconds, 0)) {
		select {
		case s.tickerWakeup <- struct{}{}:
		default:
		}
	}
	return true
}

// unregisterSource marks a closed recorder or tracker for removal once all its deltas are
// acknowledged or lost.
func (s *sender) unregisterSource(a *sourceState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.sourceClosed = true
	s.removeClosedSources()
}

// removeClosedSources removes the recorders and trackers that are closed and have no pending
// deltas. The caller holds sender.mu.
func (s *sender) removeClosedSources() {
	for a := range s.sources {
		if a.sourceClosed && !a.hasPendingDeltas() {
			delete(s.sources, a)
		}
	}
}

// listSources returns the state of all registered recorders and trackers. The caller holds
// sender.mu.
func (s *sender) listSources() []*sourceState {
	list := make([]*sourceState, 0, len(s.sources))
	for a := range s.sources {
		list = append(list, a)
	}
	return list
}

// bucketStartOf returns the start of the ten-second bucket that contains t, in Unix seconds. It is
// faster than window.Width.Floor because the width is a constant.
func bucketStartOf(t time.Time) int64 {
	s := t.Unix()
	into := s % bucketSeconds
	if into < 0 {
		into += bucketSeconds
	}
	return s - into
}

// scheduleFlush schedules the periodic flush of the interval that contains now. The caller holds
// sender.mu.
func (s *sender) scheduleFlush(a *sourceState, now time.Time) {
	into := time.Duration(now.UnixNano() % int64(a.flushEvery))
	if into < 0 {
		into += a.flushEvery
	}
	a.intervalEnd, a.flushJitter = now.Add(a.flushEvery-into), s.flushJitter
}

// nextFlushTime returns the end of the scheduled interval, plus jitter. Without jitter, all clients
// with synchronised clocks would send at once. The caller holds sender.mu.
func (s *sender) nextFlushTime(a *sourceState) time.Time {
	scale := float64(a.flushEvery) / float64(api.SendInterval)
	spread := max(scale*float64(api.DefaultSendSpread), min(scale, 1)*float64(s.sendSpread))
	return a.intervalEnd.Add(api.SendDelay(time.Duration(spread), a.flushJitter))
}

// runTicker is the goroutine that starts a new bucket every ten seconds and triggers periodic
// flushes.
func (s *sender) runTicker() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		timer.Reset(s.rotateAndFlushDue())
		select {
		case <-s.ctx.Done():
			return
		case <-timer.C:
		case <-s.tickerWakeup:
		}
	}
}

// rotateAndFlushDue starts a new bucket if the current bucket has ended, and flushes the recorders
// and trackers whose flush is due. It returns the time until it must run again.
func (s *sender) rotateAndFlushDue() time.Duration {
	s.drainMu.Lock()
	now := s.rotateBucket()

	s.mu.Lock()
	open := s.openBucketStart
	var due []*sourceState
	for a := range s.sources {
		if !s.nextFlushTime(a).After(now) {
			due = append(due, a)
		}
	}
	s.mu.Unlock()
	for _, a := range due {
		if a.flushEvery < bucketSeconds*time.Second {
			s.drainSource(a, open)
		} else if r, ok := a.source.(*Recorder); ok {
			// Collect values that arrived after their bucket had ended, for example from a Local
			// buffer. They are merged into the deltas that are about to be sent.
			out := newDeltaList(a)
			out.hasLateValues = true
			r.drainTimestamped(out.addSketch)
			s.enqueue(out)
		}
	}
	s.drainMu.Unlock()

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range due {
		a.moveDeltasToSendQueue()
		s.scheduleFlush(a, now)
	}
	s.dropExpiredSpoolData(now)
	s.startQueuedBatches()
	s.removeClosedSources()
	next := time.Unix(open+bucketSeconds, 0)
	for a := range s.sources {
		if at := s.nextFlushTime(a); at.Before(next) {
			next = at
		}
	}
	return max(0, next.Sub(now))
}

// rotateBucket makes the bucket of the present time the current bucket, and queues the values of
// the previous bucket for sending. It does nothing if the bucket is already current. It returns the
// time that it has used. The caller holds sender.drainMu.
func (s *sender) rotateBucket() time.Time {
	// Read the clock under drainMu. A time from before the wait for the lock could reopen a bucket
	// that another goroutine has ended meanwhile.
	reading := s.readClocks()
	now := reading.wall
	start := bucketStartOf(now)

	s.mu.Lock()
	old := s.openBucketStart
	if old == start && reading.stepSince(s.nodeClock.steps.last) == 0 {
		s.mu.Unlock()
		return now
	}
	s.openBucketStart = start
	s.lockFreeOpenBucketStart.Store(start)
	s.sendSpread = max(s.requestedSpread, s.sendSpread-maxSpreadDecrease)
	s.flushJitter = s.randomFloat()
	s.losses.mergeCollected()
	sources := s.listSources()
	s.mu.Unlock()
	s.burst.end()

	// A series puts new values into the old bucket until it is drained. If the rotation is on time,
	// that error is small, and recording must not wait. Otherwise the old bucket may be hours ago,
	// so the deadline stays expired, and recording calls wait for drainMu.
	if !s.isRotationOverdue(now) {
		s.setRotationDeadline(start)
	}
	for _, a := range sources {
		s.drainSource(a, old)
		if r, ok := a.source.(*Recorder); ok {
			r.releaseIdleHandles()
		}
		s.releaseIfIdle(a)
	}

	s.mu.Lock()
	s.beginClockPeriod(reading)
	s.mu.Unlock()

	s.setRotationDeadline(start)
	s.metrics.advance(start - old)
	return now
}

// drainSource takes all recorded values from a recorder or tracker, encodes them and queues them
// for sending. start is the start of the current bucket. The caller holds sender.drainMu.
func (s *sender) drainSource(a *sourceState, start int64) {
	out := newDeltaList(a)
	a.source.drain(presentKey(start), out.addSketch)
	s.enqueue(out)
}

// drainOpenBucket queues the values that the given recorders and trackers have recorded so far. It
// holds sender.drainMu, so that the current bucket cannot change meanwhile.
func (s *sender) drainOpenBucket(sources []*sourceState) {
	s.drainMu.Lock()
	defer s.drainMu.Unlock()
	s.mu.Lock()
	open := s.openBucketStart
	s.mu.Unlock()
	for _, a := range sources {
		s.drainSource(a, open)
	}
}

// flushAll flushes all registered recorders and trackers. It implements Client.Flush.
func (s *sender) flushAll(ctx context.Context) error {
	if s.isClosed() {
		return ErrClosed
	}
	s.mu.Lock()
	sources := s.listSources()
	s.mu.Unlock()

	unsent := s.sendAndWait(ctx, sources)
	if unsent == nil {
		unsent = s.takeParkedError(sources...)
	}
	return joinUnsent(unsent, s.takeAllUnreportedLosses(sources))
}

// flush sends the values of a recorder or tracker, waits until they are acknowledged or lost, and
// returns the losses since the last flush.
func (src *sourceState) flush(ctx context.Context) error {
	unsent := src.sender.sendAndWait(ctx, []*sourceState{src})
	if unsent == nil {
		unsent = src.sender.takeParkedError(src)
	}
	return joinUnsent(unsent, src.takeUnreportedLosses())
}

// flushAndUnregister is the last flush of a recorder or tracker. It also returns parked values that were reported before.
func (src *sourceState) flushAndUnregister(ctx context.Context) error {
	defer src.sender.unregisterSource(src)

	unsent := src.sender.sendAndWait(ctx, []*sourceState{src})
	if unsent == nil {
		unsent = src.parkedError()
	}
	return joinUnsent(unsent, src.takeUnreportedLosses())
}

func joinUnsent(unsent *UnsentError, lost error) error {
	if unsent == nil { // a nil *UnsentError would be a non-nil error
		return lost
	}
	return joinErrors(unsent, lost)
}

// sendAndWait sends the values of the given recorders and trackers, and waits until they are
// acknowledged or lost. It returns nil unless ctx ends or the client is closed first.
func (s *sender) sendAndWait(ctx context.Context, sources []*sourceState) *UnsentError {
	defer s.burst.end() // a program that is about to be frozen flushes last
	s.handleClockStep()
	s.drainOpenBucket(sources)

	s.mu.Lock()
	var waits []*flushWaitGroup
	for _, a := range sources {
		a.moveDeltasToSendQueue()
		waits = append(waits, a.waitGroupsForFlush()...)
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
		// Not done yet. This check comes before the wait for ctx, so that a completed flush
		// succeeds even if ctx has expired.
		default:
		}
		select {
		case <-e.done:
		case <-ctx.Done():
			return s.unsentError(sources, context.Cause(ctx))
		case <-s.ctx.Done():
			return s.unsentError(sources, ErrClosed)
		}
	}
	return nil
}

// takeUnreportedLosses returns an error for the values that were lost since the last flush, or nil.
func (src *sourceState) takeUnreportedLosses() error {
	src.sender.mu.Lock()
	defer src.sender.mu.Unlock()

	var all lostValueTotals
	all.takeFrom(src.unreportedLosses)
	src.unreportedLosses = nil // the index must not see the losses after a Close
	return all.err()
}

// takeAllUnreportedLosses is takeUnreportedLosses for the given recorders and trackers, and for all open ones.
func (s *sender) takeAllUnreportedLosses(sources []*sourceState) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	var all lostValueTotals
	s.losses.moveTo(&all)
	for _, a := range sources {
		all.takeFrom(a.unreportedLosses)
	}
	s.removeClosedSources()
	return all.err()
}

// unsentError returns an error that sums up the unacknowledged values of the given recorders and
// trackers.
func (s *sender) unsentError(sources []*sourceState, cause error) *UnsentError {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := &UnsentError{Batches: countBatchesWithValues(maps.Keys(s.batchesInFlight)), Err: cause}
	for _, a := range sources {
		for _, p := range a.flushWaitGroups {
			e.Values += p.pendingValueCount
		}
	}
	if last := s.conn.lastError(); last != nil && classifyError(cause).kind != failureDenied {
		e.Err = fmt.Errorf("%w; last try: %w", cause, wrapNoLeader(last))
	}
	return e
}
