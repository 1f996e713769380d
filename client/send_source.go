package client

import (
	"errors"
	"slices"
	"strings"
	"time"
)

// valueSource is a supplier of values to send: a Recorder or a MedianTracker.
type valueSource interface {
	// drain removes all recorded values from the source, and passes them to emit as one sketch per
	// series and bucket. start is the start of the current bucket.
	drain(start int64, emit sketchConsumer)

	// rejectNewValues makes the source reject all further values.
	rejectNewValues()

	// addUnqueuedValuesToStats adds the number of recorded values that are not yet queued for
	// sending to s.Values.
	addUnqueuedValuesToStats(s *Stats)
}

// sourceState is the sending state of one recorder or tracker: its unacknowledged deltas, its
// losses and its next flush time. The fields sender, source and flushEvery are immutable, and
// sender.mu guards the other fields.
type sourceState struct {
	sender     *sender
	source     valueSource
	flushEvery time.Duration

	nextFlushAt         time.Time // time of the next periodic flush
	deltasAwaitingFlush []*delta  // encoded deltas that enter the send queue at nextFlushAt
	bytesAwaitingFlush  int64
	// unacknowledged deltas, grouped by flush, oldest first; only the last group may accept new
	// deltas
	flushGroups      []*flushGroup
	allLosses        lostValueTotals
	unreportedLosses lostValueTotals // losses that no Flush has returned yet
	sourceClosed     bool            // the recorder or tracker is closed; remove this state once no delta is pending
}

// flushGroup counts the pending deltas that a recorder or tracker produced between two flushes.
// Deltas are acknowledged in any order, and under steady load some are always pending. A flush
// therefore waits only for the groups that existed when it began.
type flushGroup struct {
	pendingDeltaCount int    // number of deltas that are not yet acknowledged or lost
	pendingValueCount uint64 // number of values in the deltas that are not yet acknowledged or lost
	isSealed          bool   // no more deltas will be added to the group
	done              chan struct{}
}

func (g *flushGroup) closeIfDone() {
	if g.isSealed && g.pendingDeltaCount == 0 {
		close(g.done)
	}
}

// currentFlushGroup returns the group to which new deltas are added, and starts a new group after a
// flush.
func (src *sourceState) currentFlushGroup() *flushGroup {
	if n := len(src.flushGroups); n > 0 && !src.flushGroups[n-1].isSealed {
		return src.flushGroups[n-1]
	}
	e := &flushGroup{done: make(chan struct{})}
	src.flushGroups = append(src.flushGroups, e)
	return e
}

// sealFlushGroups closes the current group to new deltas, and returns all groups that still have
// unacknowledged deltas. A flush waits for the returned groups.
func (src *sourceState) sealFlushGroups() []*flushGroup {
	if n := len(src.flushGroups); n > 0 && !src.flushGroups[n-1].isSealed {
		src.flushGroups[n-1].isSealed = true
		src.flushGroups[n-1].closeIfDone()
	}
	src.flushGroups = slices.DeleteFunc(src.flushGroups, func(e *flushGroup) bool { return e.isSealed && e.pendingDeltaCount == 0 })
	return slices.Clone(src.flushGroups)
}

// recordLoss adds lost values to the statistics and to the losses of their recorder or tracker, and
// queues a report for OnDrop. The caller holds sender.mu.
func (s *sender) recordLoss(a *sourceState, e RefusedError, d Dropped) {
	d.Reason = e.Reason
	switch e.Reason {
	case ReasonMemory, ReasonClosed, ReasonAge:
		s.stats.Dropped += d.Values
	default:
		s.stats.addRejected(e.Reason, d.Values)
		s.stats.RefusedSketches += e.Sketches
	}
	e.Values = d.Values
	d.Err = &e
	s.queueDropReport(d)
	if a != nil {
		a.allLosses.add(e)
		a.unreportedLosses.add(e)
	}
}

// recordRejectedValues records the loss of n values that were rejected before they reached a sketch.
func (src *sourceState) recordRejectedValues(e RefusedError, metric, node string, n uint64) {
	s := src.sender
	s.mu.Lock()
	s.recordLoss(src, e, Dropped{Metric: metric, Node: node, Values: n})
	first := s.reportsClosed && !s.warnedAfterClose
	s.warnedAfterClose = s.warnedAfterClose || first
	s.mu.Unlock()
	if first { // Close has stopped the goroutine that logs losses, so log here
		s.log.Warn("values added after Close are lost", "first_metric", metric, "first_node", node)
	}
}

// lossesError returns all losses so far, or nil.
func (src *sourceState) lossesError() error {
	src.sender.mu.Lock()
	defer src.sender.mu.Unlock()
	return src.allLosses.err()
}

// lostValueTotals holds the sums of lost values by reason and field. Each entry keeps the message
// of its first loss.
type lostValueTotals []RefusedError

func (l *lostValueTotals) add(e RefusedError) {
	i, found := slices.BinarySearchFunc(*l, e, func(x, y RefusedError) int {
		if c := strings.Compare(x.Reason, y.Reason); c != 0 {
			return c
		}
		return strings.Compare(x.Field, y.Field)
	})
	if !found {
		*l = slices.Insert(*l, i, e)
		return
	}
	(*l)[i].Values += e.Values
	(*l)[i].Sketches += e.Sketches
}

func (l lostValueTotals) err() error {
	errs := make([]error, len(l))
	for i, e := range l {
		errs[i] = &e
	}
	return joinErrors(errs...)
}

// joinErrors combines the non-nil errors with errors.Join. If there is only one such error, it is
// returned unwrapped.
func joinErrors(errs ...error) error {
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) == 1 {
		return errs[0]
	}
	return errors.Join(errs...)
}
