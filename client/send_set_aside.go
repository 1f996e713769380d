package client

import (
	"fmt"
	"time"
)

// The client's addresses may come to lead to another cluster, as when a gateway gets a new --write-to. A batch that
// the former cluster may have ingested cannot go to the new one, until the former has accepted an empty batch in its
// place. While that cluster does not respond, the batch is set aside: it holds up neither flushes nor other batches.

const (
	// The delay between two attempts is a quarter of the time since the batch was set aside, within these bounds. A
	// smaller maximum sends more requests in vain, and a larger one delivers it later.
	setAsideRetryMin = time.Second
	setAsideRetryMax = 5 * time.Minute
)

// setAsideState describes a batch that waits for a former cluster. It is guarded by sender.mu.
type setAsideState struct {
	since, retryAt time.Time
	memoryBytes    int64
}

// setAside queues b, which cause has rejected for its cluster ID, for a later attempt.
func (s *sender) setAside(b *batch, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	state := s.queue.setAsideBatches[b]
	if state == nil {
		state = &setAsideState{since: now}
		s.queue.setAsideBatches[b] = state
		reason := fmt.Errorf("they wait for a former cluster, which may have counted them: %w", cause)
		for _, d := range b.deltas {
			state.memoryBytes += d.memoryBytes()
			s.parkDelta(d, reason)
			d.sendCount = 1 // attempts at the wrong cluster are no sign of a bad entry
		}
		s.log.Warn("batch waits for a former cluster, which may have counted it", "cluster_id", b.clusterInfo.id, "error", cause)
	}

	state.retryAt = now.Add(min(max(setAsideRetryMin, now.Sub(state.since)/4), setAsideRetryMax))
	s.queue.batchesToResend = append(s.queue.batchesToResend, b)

	// A short process may end before the ticker finds b in the queue.
	if s.ctx.Err() == nil {
		s.dropExpiredSpoolData(s.now())
	}
}

// isBatchDue reports whether b may leave batchesToResend. The caller holds sender.mu.
func (s *sender) isBatchDue(b *batch) bool {
	state := s.queue.setAsideBatches[b]
	return (state == nil || !time.Now().Before(state.retryAt)) && s.isBatchSendable(b)
}

// hasWaitedBriefly reports whether b was set aside, at most setAsideRetryMax ago.
func (s *sender) hasWaitedBriefly(b *batch) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := s.queue.setAsideBatches[b]
	return state != nil && time.Since(state.since) <= setAsideRetryMax
}

// hasWaitedInVain reports whether b was set aside, and is now too old for its cluster to recognise it. The clocks of
// the two clusters decide that, because the local one may be wrong. The caller holds sender.mu.
func (s *sender) hasWaitedInVain(b *batch) bool {
	if s.queue.setAsideBatches[b] == nil || s.options.SpoolAge < 0 {
		return false
	}

	// The log clock of b dates from the last response before it, so it cannot measure a shorter SpoolAge.
	return s.clusterInfo.clockMs-b.clusterClockMs > max(s.options.SpoolAge, defaultSpoolAge).Milliseconds()
}

// retrySetAsideBatches makes the next attempt at each of them due.
func (s *sender) retrySetAsideBatches() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, state := range s.queue.setAsideBatches {
		state.retryAt = time.Time{}
	}
}
