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

// enforceMemoryLimit keeps the unacknowledged deltas within memoryLimit. It moves all deltas that
// wait for a flush to the send queue, and merges deltas of the same series and bucket. If that is
// not enough, it merges old deltas into wider buckets, and finally drops the oldest queued deltas.
// The caller holds sender.mu.
func (s *sender) enforceMemoryLimit() {
	limit := s.memoryLimit()
	if s.queue.pendingBytes <= limit {
		return
	}
	for a := range s.sources {
		a.moveDeltasToSendQueue()
	}
	s.mergeIntoWiderBuckets(bucketSeconds, math.MaxInt64, 0)
	keep := int64(float64(limit) * shrinkTargetFraction)
	for _, step := range coarsenSteps {
		if s.queue.pendingBytes <= limit {
			return
		}
		if w := s.mergeIntoWiderBuckets(step.width, s.openBucketStart-step.minAgeSeconds, keep); w.Values > 0 {
			s.stats.Coarsened += w.Values
			s.queueCoarsenReport(w)
		}
	}
	if s.queue.pendingBytes <= limit {
		return
	}
	n := 0
	for ; n < len(s.queue.readyDeltas) && s.queue.pendingBytes > keep; n++ {
		d := s.queue.readyDeltas[n]
		s.releaseDelta(d)
		s.recordLoss(d.sourceState, RefusedError{Reason: ReasonMemory, Sketches: 1,
			Message: "memory limit for unsent sketches reached", Limit: fmt.Sprint(limit, " bytes")}, d.toDropReport())
	}
	s.queue.readyDeltas = append([]*delta(nil), s.queue.readyDeltas[n:]...)
}

// mergeIntoWiderBuckets saves memory by merging the queued deltas of each series into buckets of
// the given width. It returns a report of the values whose start time changed.
//
// It begins with the oldest bucket, and skips buckets that start after maxStart. It stops once the
// unacknowledged deltas fit into targetBytes. The caller holds sender.mu.
func (s *sender) mergeIntoWiderBuckets(width window.Width, maxStart, targetBytes int64) (moved Coarsened) {
	type key struct {
		sourceState *sourceState
		metric      window.Metric
		node        string
		wideStart   int64
	}
	old := slices.Clone(s.queue.readyDeltas)
	slices.SortStableFunc(old, func(a, b *delta) int { return cmp.Compare(width.Floor(a.bucketStart), width.Floor(b.bucketStart)) })
	first := make(map[key]*delta, len(old))
	gone := make(map[*delta]bool)
	for _, d := range old {
		k := key{d.sourceState, d.metric, d.node, width.Floor(d.bucketStart)}
		if s.queue.pendingBytes <= targetBytes || k.wideStart > maxStart {
			break
		}
		f := first[k]
		if f == nil {
			first[k] = d
			continue
		}
		alone := f.valueCount
		if !s.mergeDeltaInto(f, d) {
			// The merged sketch would be too large, so keep both deltas. Further deltas of this
			// bucket are merged into d.
			first[k] = d
			continue
		}
		gone[d] = true
		was := f.bucketStart
		if was != d.bucketStart {
			f.bucketStart, f.widenedBucketSeconds = k.wideStart, max(f.widenedBucketSeconds, int64(width))
		}
		if was != f.bucketStart {
			moved.add(width, k.wideStart, alone)
		}
		if d.bucketStart != f.bucketStart {
			moved.add(width, k.wideStart, d.valueCount)
		}
	}
	s.queue.readyDeltas = slices.DeleteFunc(s.queue.readyDeltas, func(d *delta) bool { return gone[d] })
	return moved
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
// nothing if the merged sketch would be too large. The caller holds sender.mu.
func (s *sender) mergeDeltaInto(dst, src *delta) bool {
	if dst.valueCount+src.valueCount > sketch.MaxCount {
		return false
	}
	var x, y sketch.Sketch
	if x.UnmarshalBinary(dst.encodedSketch) != nil || y.UnmarshalBinary(src.encodedSketch) != nil {
		return false // cannot happen, since the client encoded both sketches itself
	}
	x.Merge(&y)
	data, _ := x.AppendBinary(nil)
	if len(data) > sketch.MaxEncodedSize {
		return false // a layered sketch can outgrow the size that the spool and the cluster accept
	}
	s.queue.pendingBytes += int64(len(data)) - int64(len(dst.encodedSketch))
	dst.encodedSketch, dst.valueCount, dst.precision = data, dst.valueCount+src.valueCount, uint8(x.Precision())
	dst.widenedBucketSeconds = max(dst.widenedBucketSeconds, src.widenedBucketSeconds)
	// use the later time, so that the newer values do not expire from the spool early
	dst.createdUnix = max(dst.createdUnix, src.createdUnix)
	dst.flushWaitGroup.pendingValueCount += src.valueCount
	s.spoolDelta(dst)
	s.releaseDelta(src)
	return true
}
