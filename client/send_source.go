package client

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"weak"
)

// valueSource is a supplier of values to send: a Recorder or a MedianTracker.
type valueSource interface {
	// drain removes all recorded values, and passes them to emit as one sketch per series and
	// bucket. The current bucket begins at start.
	drain(start int64, emit sketchConsumer)

	// rejectNewValues makes the recorder or tracker reject all further values.
	rejectNewValues()

	// countUnqueuedValues increases s.Values by the number of recorded values that are not yet
	// queued for sending.
	countUnqueuedValues(s *Stats)

	// isIdle reports whether the source has no values, and will call ensureRegistered before its next one.
	isIdle() bool
}

// sourceState is the sender's state for one Recorder or MedianTracker: its unacknowledged
// deltas, its lost values and its next flush time. The fields sender, source and flushEvery are
// immutable, and sender.mu guards the other fields.
type sourceState struct {
	sender     *sender
	source     valueSource
	flushEvery time.Duration

	isReleased atomic.Bool // see releaseIfIdle; it may be read without the lock

	intervalEnd         time.Time // end of the flush interval that the next periodic flush sends
	flushJitter         float64   // sender.flushJitter when that flush was scheduled
	deltasAwaitingFlush []*delta  // encoded deltas that enter the send queue at the next flush
	bytesAwaitingFlush  int64
	// one group per flush, oldest first, that counts its unacknowledged deltas; new deltas join the
	// last group
	flushWaitGroups  []*flushWaitGroup
	parked           parkedDeltas
	allLosses        lostValueTotals
	unreportedLosses *lostValueTotals // losses that no Flush has returned yet; may be nil
	// the recorder or tracker is closed, so the sender forgets it once all its deltas are
	// acknowledged or lost
	sourceClosed bool
}

// flushWaitGroup lets a flush wait for earlier deltas, but not for later ones. It counts the
// unacknowledged deltas that a recorder or tracker produced between two flushes. A single counter
// would never reach zero under steady load.
type flushWaitGroup struct {
	sourceState       *sourceState
	order             uint64 // greater than that of the source's earlier groups
	pendingDeltaCount int    // number of deltas that are not yet acknowledged or lost
	pendingValueCount uint64 // number of values in the deltas that are not yet acknowledged or lost
	isSealed          bool   // no more deltas will be added to the group
	done              chan struct{}
}

func (g *flushWaitGroup) closeIfDone() {
	if g.isSealed && g.pendingDeltaCount == 0 {
		close(g.done)
	}
}

// swapFlushWaitGroups moves each of two deltas to the group of the other. The caller holds sender.mu.
func swapFlushWaitGroups(a, b *delta) {
	a.flushWaitGroup.pendingValueCount -= a.valueCount
	b.flushWaitGroup.pendingValueCount -= b.valueCount
	a.flushWaitGroup, b.flushWaitGroup = b.flushWaitGroup, a.flushWaitGroup
	a.flushWaitGroup.pendingValueCount += a.valueCount
	b.flushWaitGroup.pendingValueCount += b.valueCount
}

// currentFlushWaitGroup returns the flushWaitGroup that counts new deltas. It creates one for the
// first delta after a flush.
func (src *sourceState) currentFlushWaitGroup() *flushWaitGroup {
	var order uint64
	if n := len(src.flushWaitGroups); n > 0 {
		last := src.flushWaitGroups[n-1]
		if !last.isSealed {
			return last
		}
		order = last.order + 1
	}

	e := &flushWaitGroup{sourceState: src, order: order, done: make(chan struct{})}
	src.flushWaitGroups = append(src.flushWaitGroups, e)
	return e
}

// waitGroupsForFlush returns the groups of unacknowledged deltas that a flush must wait for. It
// seals the newest group, so that later deltas do not delay this flush.
func (src *sourceState) waitGroupsForFlush() []*flushWaitGroup {
	if n := len(src.flushWaitGroups); n > 0 && !src.flushWaitGroups[n-1].isSealed {
		src.flushWaitGroups[n-1].isSealed = true
		src.flushWaitGroups[n-1].closeIfDone()
	}
	src.flushWaitGroups = slices.DeleteFunc(src.flushWaitGroups, func(e *flushWaitGroup) bool { return e.isSealed && e.pendingDeltaCount == 0 })
	return slices.Clone(src.flushWaitGroups)
}

// hasPendingDeltas reports whether any delta is neither acknowledged nor lost. The caller holds sender.mu.
func (src *sourceState) hasPendingDeltas() bool {
	return src.parked.group.pendingDeltaCount > 0 ||
		slices.ContainsFunc(src.flushWaitGroups, func(g *flushWaitGroup) bool { return g.pendingDeltaCount > 0 })
}

// recordLoss is recordLossLocally for a loss of which the cluster does not know, and must be told.
func (s *sender) recordLoss(a *sourceState, e RefusedError, d Dropped) {
	s.recordLossLocally(a, e, d)
	s.reportLoss(a, e.Reason, d, false)
}

// recordLossLocally adds lost values to the statistics and to the losses of their recorder or tracker, and
// queues a report for OnDrop. The caller holds sender.mu.
func (s *sender) recordLossLocally(a *sourceState, e RefusedError, d Dropped) {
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
		a.addLoss(e)
	}
}

// addLoss keeps a loss for Err and for the next flush. The caller holds sender.mu.
func (src *sourceState) addLoss(e RefusedError) {
	if src.unreportedLosses == nil {
		src.unreportedLosses = new(lostValueTotals)
	}
	if len(*src.unreportedLosses) == 0 && !src.sourceClosed {
		src.sender.losses.bySource[weak.Make(src)] = src.unreportedLosses
	}

	src.unreportedLosses.add(e)
	src.allLosses.add(e)
}

// recordRejectedValues records the loss of n values that were rejected before they reached a sketch.
func (src *sourceState) recordRejectedValues(e RefusedError, metric, node string, n uint64) {
	s := src.sender
	s.mu.Lock()
	d := Dropped{Metric: metric, Node: node, Values: n}
	s.recordLossLocally(src, e, d)

	// Close waits until the report is empty, and a goroutine that still records would keep refilling it.
	if !s.closed {
		s.reportLoss(src, e.Reason, d, false)
	}

	first := s.reportingStopped && !s.warnedAfterClose
	s.warnedAfterClose = s.warnedAfterClose || first
	s.mu.Unlock()
	if first { // log directly, because Close has stopped the goroutine that logs losses
		s.log.Warn("values added after Close are lost", "first_metric", metric, "first_node", node)
	}
}

// lossesError returns all losses so far, or nil.
func (src *sourceState) lossesError() error {
	src.sender.mu.Lock()
	defer src.sender.mu.Unlock()
	return src.allLosses.err()
}

// lostValueTotals counts lost values. It has one entry for each combination of Reason and Field,
// with the Message of the first such loss.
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

// takeFrom moves the entries of other, which may be nil, to l.
func (l *lostValueTotals) takeFrom(other *lostValueTotals) {
	if other == nil {
		return
	}
	for _, e := range *other {
		l.add(e)
	}
	*other = nil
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
