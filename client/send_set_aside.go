package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"
)

// The client's addresses may come to lead to another cluster, as when a gateway gets a new --write-to. A batch that
// the former cluster may have ingested cannot go to the new one. It is set aside instead: it holds up neither flushes
// nor other batches, and is retried until its own cluster responds.

const (
	// The delay between two attempts is a quarter of the time since the batch was set aside, within these bounds. A
	// smaller maximum uploads the batch more often in vain, and a larger one delivers it later.
	setAsideRetryMin = time.Second
	setAsideRetryMax = 5 * time.Minute
)

// setAsideState describes a batch that waits for a former cluster. It is guarded by sender.mu.
type setAsideState struct {
	since, retryAt time.Time
	cause          error // the latest rejection
	memoryBytes    int64
	flushed        map[*sourceState]bool // the sources to which a flush has reported the batch
}

// setAside queues b, which cause has rejected for its cluster ID, for a later attempt.
func (s *sender) setAside(b *batch, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	state := s.queue.setAsideBatches[b]
	if state == nil {
		state = &setAsideState{since: now, flushed: make(map[*sourceState]bool)}
		s.queue.setAsideBatches[b] = state
		for _, d := range b.deltas {
			state.memoryBytes += d.memoryBytes()
			s.moveDelta(d, &flushWaitGroup{sourceState: d.sourceState}) // no flush knows this group
		}
		s.log.Warn("batch waits for a former cluster, which may have counted it", "cluster_id", b.clusterInfo.id, "error", cause)
	}

	state.cause = cause
	state.retryAt = now.Add(min(max(setAsideRetryMin, now.Sub(state.since)/4), setAsideRetryMax))
	s.queue.batchesToResend = append(s.queue.batchesToResend, b)
}

// moveDelta makes the pending delta d a part of g. The caller holds sender.mu.
func (s *sender) moveDelta(d *delta, g *flushWaitGroup) {
	s.untrackDelta(d)
	s.trackDelta(d, g)
}

// isBatchDue reports whether b may leave batchesToResend. The caller holds sender.mu.
func (s *sender) isBatchDue(b *batch) bool {
	state := s.queue.setAsideBatches[b]
	return (state == nil || !time.Now().Before(state.retryAt)) && s.isBatchSendable(b)
}

// hasWaitedInVain reports whether b was set aside, and is now too old for its cluster to recognise it. The clocks of
// the two clusters decide that, because the local one may be wrong. The caller holds sender.mu.
func (s *sender) hasWaitedInVain(b *batch) bool {
	if s.queue.setAsideBatches[b] == nil || s.options.SpoolAge < 0 {
		return false
	}
	return s.clusterInfo.clockMs-b.clusterClockMs > cmp.Or(s.options.SpoolAge, defaultSpoolAge).Milliseconds()
}

// retrySetAsideBatches makes the next attempt at each of them due.
func (s *sender) retrySetAsideBatches() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, state := range s.queue.setAsideBatches {
		state.retryAt = time.Time{}
	}
}

// flushSources is sendAndWait, but also reports the values that it has not waited for.
func (s *sender) flushSources(ctx context.Context, sources []*sourceState) *UnsentError {
	if unsent := s.sendAndWait(ctx, sources); unsent != nil {
		return unsent
	}
	return s.takeSetAsideError(sources)
}

// takeSetAsideError describes the values of the given sources that were set aside since their last flush. It returns
// nil if there are none.
func (s *sender) takeSetAsideError(sources []*sourceState) *UnsentError {
	s.mu.Lock()
	defer s.mu.Unlock()

	var unsent UnsentError
	for b, state := range s.queue.setAsideBatches {
		isIncluded := make(map[*sourceState]bool)
		var values uint64
		for _, d := range b.deltas {
			a := d.sourceState
			if _, ok := isIncluded[a]; !ok {
				isIncluded[a] = !state.flushed[a] && slices.Contains(sources, a)
				state.flushed[a] = state.flushed[a] || isIncluded[a]
			}
			if isIncluded[a] {
				values += d.valueCount
			}
		}

		if values > 0 {
			unsent.Values += values
			unsent.Batches++
			unsent.Err = state.err()
		}
	}

	if unsent.Values == 0 {
		return nil
	}
	return &unsent
}

// remainingSetAsideError returns an error without numbers if any batch is still set aside, and otherwise nil.
func (s *sender) remainingSetAsideError() *UnsentError {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, state := range s.queue.setAsideBatches {
		return &UnsentError{Err: state.err()}
	}
	return nil
}

func (state *setAsideState) err() error {
	return fmt.Errorf("they wait for a former cluster, which may have counted them: %w", state.cause)
}
