package client

import (
	"errors"
	"slices"
	"strings"
	"time"
)

// valueSource is a supplier of values to send: a Recorder or a MedianTracker.
type valueSource interface {
	// drain calls emit for each series and bucket with the values recorded since the last drain.
	// start is the start of the current bucket.
	drain(start int64, emit sketchConsumer)

	// rejectNewValues makes the source reject all further values.
	rejectNewValues()

	// addUndrainedToStats adds the number of values not yet drained to s.Values.
	addUndrainedToStats(s *Stats)
}

// sourceState is the sending state of one recorder or tracker: its unresolved deltas, its losses and
// its next flush time. The first three fields are immutable. sender.mu guards the others.
type sourceState struct {
	sender     *sender
	source     valueSource
	flushEvery time.Duration

	nextFlushAt         time.Time // time of the next periodic flush
	deltasAwaitingFlush []*delta  // drained deltas that enter the send queue at nextFlushAt
	bytesAwaitingFlush  int64
	flushGroups         []*flushGroup   // unresolved groups, oldest first; only the last may be unsealed
	losses              lostValueTotals // all losses so far
	unreportedLosses    lostValueTotals // losses that no Flush has returned yet
	sourceClosed        bool            // the source is closed; remove the account once its deltas are resolved
}

// flushGroup counts the deltas that were drained between two flushes. Deltas are resolved in any
// order, and under steady load an account is never empty. A flush therefore waits only for the
// groups that existed when it began.
type flushGroup struct {
	pendingDeltaCount int    // number of unresolved deltas
	pendingValueCount uint64 // number of values in the unresolved deltas
	sealed            bool   // no more deltas will be added
	done              chan struct{}
}

func (e *flushGroup) closeIfDone() {
	if e.sealed && e.pendingDeltaCount == 0 {
		close(e.done)
	}
}

// currentFlushGroup returns the flush group for newly drained deltas.
func (a *sourceState) currentFlushGroup() *flushGroup {
	if n := len(a.flushGroups); n > 0 && !a.flushGroups[n-1].sealed {
		return a.flushGroups[n-1]
	}
	e := &flushGroup{done: make(chan struct{})}
	a.flushGroups = append(a.flushGroups, e)
	return e
}

// sealFlushGroups seals the current flush group and returns all groups that still have unresolved
// deltas.
func (a *sourceState) sealFlushGroups() []*flushGroup {
	if n := len(a.flushGroups); n > 0 && !a.flushGroups[n-1].sealed {
		a.flushGroups[n-1].sealed = true
		a.flushGroups[n-1].closeIfDone()
	}
	a.flushGroups = slices.DeleteFunc(a.flushGroups, func(e *flushGroup) bool { return e.sealed && e.pendingDeltaCount == 0 })
	return slices.Clone(a.flushGroups)
}

// recordLoss adds a loss to the statistics and to the account, and queues it for OnDrop. The caller
// holds sender.mu.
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
		a.losses.add(e)
		a.unreportedLosses.add(e)
	}
}

// recordRejectedValues records the loss of n values that were rejected before they reached a sketch.
func (a *sourceState) recordRejectedValues(e RefusedError, metric, node string, n uint64) {
	s := a.sender
	s.mu.Lock()
	s.recordLoss(a, e, Dropped{Metric: metric, Node: node, Values: n})
	first := s.reportsClosed && !s.warnedAfterClose
	s.warnedAfterClose = s.warnedAfterClose || first
	s.mu.Unlock()
	if first { // Close has stopped the regular reports, so log here
		s.log.Warn("values added after Close are lost", "first_metric", metric, "first_node", node)
	}
}

// err returns all losses so far, or nil.
func (a *sourceState) err() error {
	a.sender.mu.Lock()
	defer a.sender.mu.Unlock()
	return a.losses.err()
}

// lostValueTotals holds the sums of lost values by reason and field. Each entry keeps the message of its
// first loss.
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

// joinErrors is like errors.Join, but returns a single non-nil error unwrapped.
func joinErrors(errs ...error) error {
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) == 1 {
		return errs[0]
	}
	return errors.Join(errs...)
}
