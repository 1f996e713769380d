package client

import "slices"

// A pending delta is parked while it waits for something that may take days: a former cluster, or room on the disk. No
// flush waits for it. The next one reports it, and so does Close. Parked deltas of an earlier process fail neither: they
// are safe in the spool, and every run of a short job would fail for them.

// parkedDeltas describes the parked deltas of one source. It is guarded by sender.mu.
type parkedDeltas struct {
	group      flushWaitGroup // it is never sealed
	reason     error          // why the latest one was parked
	isReported bool           // a flush has reported them since then
}

func (d *delta) isParked() bool { return d.flushWaitGroup == &d.sourceState.parked.group }

// parkDelta parks d, unless it is parked. The caller holds sender.mu.
func (s *sender) parkDelta(d *delta, reason error) {
	if d.isParked() {
		return
	}

	parked := &d.sourceState.parked
	parked.group.sourceState = d.sourceState
	parked.reason = reason
	parked.isReported = false

	s.untrackDelta(d)
	s.trackDelta(d, &parked.group)
}

// unparkDelta makes flushes wait for d again, including those in progress. The caller holds sender.mu.
func (s *sender) unparkDelta(d *delta) {
	if !d.isParked() {
		return
	}

	s.untrackDelta(d)
	for _, g := range d.sourceState.flushWaitGroups {
		if g.pendingDeltaCount > 0 {
			s.trackDelta(d, g)
			return
		}
	}
	s.trackDelta(d, d.sourceState.currentFlushWaitGroup())
}

// takeParkedError describes the parked values of those sources that have got new ones since their last flush. It
// returns nil if there are none.
func (s *sender) takeParkedError(sources ...*sourceState) *UnsentError {
	s.mu.Lock()
	defer s.mu.Unlock()

	var unreported []*sourceState
	for _, a := range sources {
		if !a.parked.isReported {
			a.parked.isReported = true
			unreported = append(unreported, a)
		}
	}
	return s.describeParked(unreported...)
}

// parkedError describes the parked values of src, or returns nil if there are none.
func (src *sourceState) parkedError() *UnsentError {
	src.sender.mu.Lock()
	defer src.sender.mu.Unlock()
	return src.sender.describeParked(src)
}

// describeParked is parkedError for several sources. The caller holds sender.mu.
func (s *sender) describeParked(sources ...*sourceState) *UnsentError {
	var unsent UnsentError
	for _, a := range sources {
		if n := a.parked.group.pendingValueCount; n > 0 && a != &s.recoveredSource {
			unsent.Values += n
			unsent.Err = a.parked.reason
		}
	}
	if unsent.Values == 0 {
		return nil
	}

	isIncluded := func(d *delta) bool { return slices.Contains(sources, d.sourceState) }
	for b := range s.queue.setAsideBatches {
		if !b.isRecovered && slices.ContainsFunc(b.deltas, isIncluded) {
			unsent.Batches++
		}
	}
	return &unsent
}

// leftoverError describes the values that are pending after the last flush of Close has succeeded, or returns nil. They
// are parked, or were parked during that flush.
func (s *sender) leftoverError() *UnsentError {
	s.mu.Lock()
	sources := s.listSources()
	parked := s.describeParked(sources...)
	s.mu.Unlock()

	if parked != nil {
		return parked
	}
	if unsent := s.unsentError(sources, ErrClosed); unsent.Values > 0 {
		return unsent
	}
	return nil
}
