package client

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// shrinkTargetFraction is the fraction of the memory limit to which an overfull queue is reduced.
// Freeing more than necessary avoids a pass over the queue for every new sketch during a long
// outage.
const shrinkTargetFraction = 15.0 / 16

// coarsenSteps lists the steps for shrinking an overfull send queue. They are applied in order
// until the queue fits. Each step merges the buckets older than minAgeSeconds into wider buckets,
// so old values lose time resolution first.
//
// The widths match the standard tiers, so each bucket lies within one bucket of the next width.
var coarsenSteps = [...]struct {
	width         window.Width
	minAgeSeconds int64
}{
	{60, 600}, {600, 2 * 3600}, {3600, 24 * 3600}, {86400, 7 * 86400},
	{60, 120}, {600, 3600}, {3600, 6 * 3600}, {86400, 2 * 86400},
	{60, 0}, {600, 0}, {3600, 0}, {86400, 0},
}

// memoryLimit returns the limit in bytes for all unacknowledged deltas. The caller holds sender.mu.
func (s *sender) memoryLimit() int64 {
	if s.spool != nil && s.options.SpoolBytes > 0 {
		return min(s.options.SpoolBytes, s.options.MaxPendingBytes)
	}
	return s.options.MaxPendingBytes
}

// batchMemoryFactor is the memory that sending a batch takes, as a multiple of its size on the wire.
// A larger value slows the drain of a full backlog, and a smaller one raises its peak.
const batchMemoryFactor = 6

// batchRoomBytes returns the size of a batch at which sending fits into the unused part of
// MaxPendingBytes. Without it, memory would peak at the end of an outage. The caller holds sender.mu.
func (s *sender) batchRoomBytes() int64 {
	unusedBytes := s.options.MaxPendingBytes - s.queue.pendingBytes
	return max(unusedBytes/int64(batchMemoryFactor*s.options.MaxInFlight), minBatchLimitBytes)
}

// enforceMemoryLimit keeps the unacknowledged deltas within memoryLimit. It moves all deltas that
// wait for a flush to the send queue, and merges deltas of the same series and bucket. If that is
// not enough, it merges old deltas into wider buckets, and finally drops the oldest queued deltas.
// The caller holds sender.mu.
func (s *sender) enforceMemoryLimit() {
	// Values that can be neither merged nor dropped must not displace the new ones.
	var exemptBytes int64
	for _, state := range s.queue.setAsideBatches {
		exemptBytes += state.memoryBytes
	}
	exemptBytes = min(exemptBytes, s.memoryLimit()) // gateways that disagree can have every batch set aside
	if s.isFreezing() {
		exemptBytes += s.spool.frozenBytes
	}

	limit := s.memoryLimit() + exemptBytes
	if s.queue.pendingBytes <= limit {
		return
	}
	for a := range s.sources {
		a.moveDeltasToSendQueue()
	}

	targets := make(map[mergeKey]*delta)
	s.mergeIntoWiderBuckets(targets, bucketSeconds, math.MaxInt64, 0)
	keep := int64(float64(s.memoryLimit())*shrinkTargetFraction) + exemptBytes
	for _, step := range coarsenSteps {
		if s.queue.pendingBytes <= limit {
			return
		}
		if w := s.mergeIntoWiderBuckets(targets, step.width, s.openBucketStart-step.minAgeSeconds, keep); w.Values > 0 {
			s.stats.Coarsened += w.Values
			s.queueCoarsenReport(w)
		}
	}
	if s.queue.pendingBytes <= limit {
		return
	}

	loss := RefusedError{Reason: ReasonMemory, Sketches: 1, Message: "memory limit for unsent sketches reached", Limit: fmt.Sprint(s.memoryLimit(), " bytes")}
	s.queue.readyDeltas = slices.DeleteFunc(s.queue.readyDeltas, func(d *delta) bool {
		if s.queue.pendingBytes <= keep || s.isFrozen(d) {
			return false
		}
		s.releaseDelta(d)
		s.recordLoss(d.sourceState, loss, d.toDropReport())
		return true
	})
}

// mergeKey is equal for deltas that may be merged.
type mergeKey struct {
	sourceState *sourceState
	metric      window.Metric
	node        string
	bucketStart int64
	dating      dating
	isFrozen    bool // such a delta cannot be merged, and must not take the place of a target that can
}

// mergeKeyOf returns the key of d among buckets of the given width. The caller holds sender.mu.
func (s *sender) mergeKeyOf(d *delta, width window.Width) mergeKey {
	return mergeKey{d.sourceState, d.metric, d.node, width.Floor(d.bucketStart), d.dating, s.isFrozen(d)}
}

// mergeIntoWiderBuckets saves memory by merging the queued deltas of each series into buckets of
// the given width. It returns a report of the values whose start time changed.
//
// It begins with the oldest bucket, and skips buckets that start after maxStart. It stops once the
// unacknowledged deltas fit into targetBytes. The caller holds sender.mu.
//
// Memory is short when it runs, so it sorts and compacts the queue in place, and indexes only one
// wide bucket at a time. It overwrites targets with that index, so that several calls can share a map.
func (s *sender) mergeIntoWiderBuckets(targets map[mergeKey]*delta, width window.Width, maxStart, targetBytes int64) (moved Coarsened) {
	queue := s.queue.readyDeltas
	slices.SortStableFunc(queue, func(a, b *delta) int { return cmp.Compare(a.bucketStart, b.bucketStart) })

	clear(targets)
	kept := queue[:0]
	bucketOffset := 0 // kept[bucketOffset:] are the deltas of the current wide bucket
	wideStart := int64(math.MinInt64)
	next := 0
	for ; next < len(queue); next++ {
		d := queue[next]
		key := s.mergeKeyOf(d, width)
		if s.queue.pendingBytes <= targetBytes || key.bucketStart > maxStart {
			break
		}

		if key.bucketStart != wideStart {
			// Unlike clear, this does not cost each bucket as much as the largest one.
			for _, old := range kept[bucketOffset:] {
				delete(targets, s.mergeKeyOf(old, width))
			}
			bucketOffset, wideStart = len(kept), key.bucketStart
		}

		// If the merged sketch would be too large, both deltas stay, and d becomes the target.
		if target := targets[key]; target == nil || !s.widenAndMerge(target, d, width, &moved) {
			targets[key] = d
			kept = append(kept, d)
		}
	}

	s.queue.readyDeltas = slices.Delete(queue, len(kept), next)
	return moved
}

// widenAndMerge is mergeDeltaInto for two deltas within one bucket of the given width. If their start
// times differ, dst becomes that bucket, and the values that move are added to the report.
func (s *sender) widenAndMerge(dst, src *delta, width window.Width, moved *Coarsened) bool {
	ownValues := dst.valueCount
	ownEnd := dst.bucketStart + int64(dst.widenedBucketSeconds)
	if !s.mergeDeltaInto(dst, src) {
		return false
	}
	if dst.bucketStart == src.bucketStart {
		return true
	}

	wideStart := width.Floor(dst.bucketStart)
	if dst.bucketStart != wideStart {
		moved.add(width, wideStart, ownValues)
	}
	if src.bucketStart != wideStart {
		moved.add(width, wideStart, src.valueCount)
	}

	// A wide bucket that was dated afterwards can reach into the next one.
	end := max(wideStart+int64(width), ownEnd, src.bucketStart+int64(src.widenedBucketSeconds))
	dst.bucketStart = wideStart
	dst.widenedBucketSeconds = int32(min(end-wideStart, int64(window.Day)))
	return true
}

// add extends the report with values that were moved to the bucket beginning at wideStart.
func (w *Coarsened) add(width window.Width, wideStart int64, values uint64) {
	from, to := time.Unix(wideStart, 0).UTC(), time.Unix(wideStart+int64(width), 0).UTC()
	if w.Values == 0 {
		w.Width, w.From, w.To = time.Duration(width)*time.Second, from, to
	}
	w.To = to // the caller adds buckets in time order, so this bucket ends last
	w.Values += values
}

// mergeDeltaInto adds the values of src to dst and releases src. It returns false and changes
// nothing if the merged sketch would be too large, or a delta is frozen. The caller holds sender.mu.
func (s *sender) mergeDeltaInto(dst, src *delta) bool {
	if dst.valueCount+src.valueCount > sketch.MaxCount || s.isFrozen(dst) || s.isFrozen(src) {
		return false
	}
	x, y := &s.queue.mergeScratch[0], &s.queue.mergeScratch[1]
	if x.UnmarshalBinary(dst.encodedSketch) != nil || y.UnmarshalBinary(src.encodedSketch) != nil {
		return false // an older release may have spooled an unreadable sketch
	}
	x.Merge(y)
	data := encodeCompactly(x)
	if len(data) > sketch.MaxEncodedSize {
		return false // a layered sketch can outgrow the size that the spool and the cluster accept
	}

	// Keep the earlier group, or a flush that waits for src would return before its values are sent.
	if src.flushWaitGroup.order < dst.flushWaitGroup.order {
		swapFlushWaitGroups(dst, src)
	}

	s.spoolMerge(dst, src)
	s.queue.pendingBytes += int64(len(data)) - int64(len(dst.encodedSketch))
	dst.encodedSketch, dst.valueCount, dst.precision = data, dst.valueCount+src.valueCount, uint8(x.Precision())
	dst.widenedBucketSeconds = max(dst.widenedBucketSeconds, src.widenedBucketSeconds)
	// use the later time, so that the newer values do not expire from the spool early
	dst.createdUnix = max(dst.createdUnix, src.createdUnix)
	dst.flushWaitGroup.pendingValueCount += src.valueCount
	s.releaseDelta(src)
	return true
}
