package storage

import (
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
)

// A flush is deferred while the head has many streams with few points each. Every flush writes the
// checkpoint and the counters of each changed stream, and these are much larger than a point.
// Flushing less often spreads that cost over more points. The Raft log keeps the data durable
// meanwhile.
const (
	// minMarksToDefer is the number of changed marks below which a flush is never deferred. This
	// many marks fill about one page of the file.
	minMarksToDefer = 64

	// pointsPerMarkToFlush ends the deferral: the flush runs once the changed streams average this
	// many points each. A larger value writes less, but enlarges the head and the replay after a
	// crash.
	pointsPerMarkToFlush = 4

	// maxDeferredFlushes is how many periodic flushes in a row may be skipped. With the default
	// interval, flushes are then at most three minutes apart.
	maxDeferredFlushes = 35

	// maxIdleDeferredFlushes is how many may be skipped after the last point. With a smaller value,
	// a flush would follow each scrape of a lone target.
	maxIdleDeferredFlushes = 11
)

// tryDeferFlush reports whether a periodic flush can be skipped, and counts it if so. DB.mu is held exclusively.
func (ms *memoryState) tryDeferFlush() bool {
	h := ms.currentHead
	// Checkpoint updates alone would undercount the points, because one update can cover many
	// points of a stream.
	points := max(h.changedMarks.UpdateCount(), int(h.deltaCount))
	if points > h.deferredPointCount {
		h.deferredPointCount, h.idleFlushAt = points, h.skippedFlushCount+maxIdleDeferredFlushes
	}
	if h.changedMarks.Len() < minMarksToDefer || points >= pointsPerMarkToFlush*h.changedMarks.Len() ||
		h.skippedFlushCount >= min(maxDeferredFlushes, h.idleFlushAt) || len(ms.flushedState.pendingRemovals) > 0 {
		return false
	}
	h.skippedFlushCount++
	return true
}

// premergeBuckets merges the deltas of some buckets, and caches the results. headLock excludes Apply.
func premergeBuckets(buckets []largeBucket, headLock sync.Locker, names *catalogue, precision int) {
	if len(buckets) == 0 {
		return
	}
	acc := evaluate.GetAccumulator(precision)
	defer evaluate.PutAccumulator(acc)
	var y yielder
	for _, b := range buckets {
		headLock.Lock()
		m, deltas := names.metricOrTotalByNumber(b.metricNumber), b.deltas
		headLock.Unlock()
		m.mergeCacheMu.Lock()
		// ignore the error: the flush will hit it too, and report it
		_, _ = b.mergeAndCacheDeltas(deltas, maxUnmergedDeltas, acc, precision, &y)
		m.mergeCacheMu.Unlock()
	}
}
