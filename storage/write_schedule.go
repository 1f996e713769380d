package storage

import (
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// maxIdleEntries is the number of applied entries without data above which a periodic flush runs
// anyway. Fewer entries do not justify the two fsyncs of a flush.
const maxIdleEntries = 100

// isFlushDue reports whether a periodic flush has enough to do. DB.mu is held.
func (ms *memoryState) isFlushDue() bool {
	h := ms.currentHead
	if h.needsFlush || h.changedMarks.Len() > 0 || ms.hasTotalsToPlan() || len(ms.flushedState.pendingRemovals) > 0 {
		return true
	}

	index := ms.appliedState.index
	isRollupDue := ms.cluster.ID != "" && ms.appliedState.clockMs/1000 >= ms.nextRollupAt
	return index > ms.lastFlushIndex+maxIdleEntries || index > ms.lastFlushIndex && isRollupDue
}

// needsImmediateFlush reports whether an applied entry must not wait for the periodic flush. Without a positive
// flushInterval, only tokens and formats need one; see Options.FlushEvery.
func needsImmediateFlush(e *Entry, formatBefore ClusterFormat, hasQueuedRemoval bool, flushInterval time.Duration) bool {
	switch {
	case e.Kind == KindToken, e.Kind == KindFormat && e.Format > formatBefore:
		// A member that restarts without a quorum reads the tokens and the format from its file.
		return true
	case flushInterval <= 0:
		return false
	case e.Kind == KindInit:
		// The first flush marks the empty past as rolled up and packed. A history that is loaded afterwards goes
		// straight to all tiers, instead of being read and rewritten for each.
		return true
	case e.Kind == KindRetention, e.Kind == KindRetentionRule:
		// A shorter retention may be the way out of a full disk, so it does not wait for a deferred flush.
		return true
	case e.Kind == KindBatches, e.Kind == KindMarked:
		// The removals that a write has queued wait for the flush of the next step.
		return false
	}
	return hasQueuedRemoval
}

// shouldMaintenanceYield reports whether the next flush is more urgent than further maintenance. DB.mu is held.
func (ms *memoryState) shouldMaintenanceYield(fullHeadBytes int64) bool {
	switch size := ms.currentHead.totalBytes(); {
	case len(ms.flushedState.pendingRemovals) > 0: // queries are waiting for these deletes
		return false
	case size <= fullHeadBytes/4 || len(ms.flushedState.rolledUpUntil) < 2:
		return false
	case size > fullHeadBytes:
		return true
	}

	due := ms.flushedState.clockMs/1000 - int64(window.SealGrace.Seconds())
	return due-ms.flushedState.rolledUpUntil[1] < maxRollupLagSeconds
}
