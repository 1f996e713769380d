package storage

import "slices"

// memoryState is the state machine together with the progress of the flushes. It thus knows which applied
// changes are not in the file yet. Its owner holds DB.mu.
type memoryState struct {
	stateMachine
	frozenHead     *head  // the head that a flush is writing, or nil
	flushedState   state  // state in the file after the last flush
	lastFlushIndex uint64 // applied index at the last flush or file replacement
	nextRollupAt   int64  // log clock, in seconds, at which the next rollup is due
}

// hasPendingRemoval reports whether a delete or quarantine is pending for a metric for which
// isRelevant returns true. DB.mu is held.
func (ms *memoryState) hasPendingRemoval(isRelevant func(metric uint32) bool) bool {
	affects := func(s headSegment) bool { return anyRemovalAffects(s.removals, isRelevant) }
	return slices.ContainsFunc(ms.currentHead.segmentsBeforeRemovals, affects) ||
		ms.frozenHead != nil && slices.ContainsFunc(ms.frozenHead.segmentsBeforeRemovals, affects) ||
		anyRemovalAffects(ms.flushedState.pendingRemovals, isRelevant)
}

// countPendingRemovals is Removing with DB.mu held.
func (ms *memoryState) countPendingRemovals() int {
	return len(ms.flushedState.pendingRemovals) + ms.currentHead.countRemovals() + ms.frozenHead.countRemovals()
}

// hasUnflushedMark reports whether a head has set or deleted a mark. DB.mu is held.
func (ms *memoryState) hasUnflushedMark(key MarkKey) bool {
	return ms.currentHead.changedMarks.Has(key) || ms.frozenHead != nil && ms.frozenHead.changedMarks.Has(key)
}
