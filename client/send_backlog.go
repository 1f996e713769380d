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

// shrinkTarget is the fraction of the memory limit to which an overfull queue is reduced. The slack
// avoids a pass over the queue for every new sketch during a long outage.
const shrinkTarget = 15.0 / 16

// coarsenSteps lists the steps for shrinking the queue, which are applied in order until it fits.
// Each step merges buckets of at least the given age into buckets of the given width. Old values
// therefore lose resolution before recent ones; the last steps apply to all ages. The widths are
// those of the standard tiers, so they nest.
var coarsenSteps = [...]struct {
	width         window.Width
	minAgeSeconds int64
}{
	{60, 600}, {600, 2 * 3600}, {3600, 24 * 3600}, {86400, 7 * 86400},
	{60, 120}, {600, 3600}, {3600, 6 * 3600}, {86400, 2 * 86400},
	{60, 0}, {600, 0}, {3600, 0}, {86400, 0},
}

// memoryLimit returns the limit in bytes for unresolved deltas. The caller holds sender.mu.
func (s *sender) memoryLimit() int64 {
	if s.spool != nil && s.options.SpoolBytes > 0 {
		return min(s.options.SpoolBytes, s.options.MaxPendingBytes)
	}
	return s.options.MaxPendingBytes
}

// enforceMemoryLimit keeps the unresolved deltas within memoryLimit. It moves all held deltas to
// the queue and merges deltas of the same series and bucket. If that is not enough it applies
// coarsenSteps, and finally it drops the oldest queued deltas. The caller holds sender.mu.
func (s *sender) enforceMemoryLimit() {
	limit := s.memoryLimit()
	if s.queue.pendingBytes <= limit {
		return
	}
	for a := range s.sources {
		a.queueDeltasAwaitingFlush()
	}
	s.mergeIntoWiderBuckets(bucketSeconds, math.MaxInt64, 0)
	keep := int64(float64(limit) * shrinkTarget)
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
		s.recordLoss(d.account, RefusedError{Reason: ReasonMemory, Sketches: 1,
			Message: "memory limit for unsent sketches reached", Limit: fmt.Sprint(limit, " bytes")}, d.toDropReport())
	}
	s.queue.readyDeltas = append([]*delta(nil), s.queue.readyDeltas[n:]...)
}

// mergeIntoWiderBuckets merges queued deltas of the same source and series that fall into the same cell, an
// aligned span of the given width. It works from the oldest cell to the cell that begins at until,
// and stops early once at most keep bytes are unresolved. A delta merged from several buckets
// starts at the start of its cell, which is also the start of a bucket. The result describes the
// values that changed bucket. The caller holds sender.mu.
func (s *sender) mergeIntoWiderBuckets(width window.Width, until, keep int64) (moved Coarsened) {
	type key struct {
		account *sourceState
		metric  window.Metric
		node    string
		cell    int64
	}
	old := slices.Clone(s.queue.readyDeltas)
	slices.SortStableFunc(old, func(a, b *delta) int { return cmp.Compare(width.Floor(a.bucketStart), width.Floor(b.bucketStart)) })
	first := make(map[key]*delta, len(old))
	gone := make(map[*delta]bool)
	for _, d := range old {
		k := key{d.account, d.metric, d.node, width.Floor(d.bucketStart)}
		if s.queue.pendingBytes <= keep || k.cell > until {
			break
		}
		f := first[k]
		if f == nil {
			first[k] = d
			continue
		}
		alone := f.valueCount
		if !s.mergeDeltaInto(f, d) {
			first[k] = d // f is full, so merge further deltas into d
			continue
		}
		gone[d] = true
		was := f.bucketStart
		if was != d.bucketStart {
			f.bucketStart, f.coarseWidthSeconds = k.cell, max(f.coarseWidthSeconds, int64(width))
		}
		if was != f.bucketStart {
			moved.add(width, k.cell, alone)
		}
		if d.bucketStart != f.bucketStart {
			moved.add(width, k.cell, d.valueCount)
		}
	}
	s.queue.readyDeltas = slices.DeleteFunc(s.queue.readyDeltas, func(d *delta) bool { return gone[d] })
	return moved
}

// add records that values were moved to the start of the wider bucket that begins at cell.
func (w *Coarsened) add(width window.Width, cell int64, values uint64) {
	from, to := time.Unix(cell, 0).UTC(), time.Unix(cell+int64(width), 0).UTC()
	if w.Values == 0 {
		w.Width, w.From, w.To = time.Duration(width)*time.Second, from, to
	}
	w.To = to // calls are in ascending order of time
	w.Values += values
}

// mergeDeltaInto merges d into f and resolves d. It returns false and changes nothing if the result
// would be too large. The caller holds sender.mu.
func (s *sender) mergeDeltaInto(f, d *delta) bool {
	if f.valueCount+d.valueCount > sketch.MaxCount {
		return false
	}
	var x, y sketch.Sketch
	if x.UnmarshalBinary(f.encodedSketch) != nil || y.UnmarshalBinary(d.encodedSketch) != nil {
		return false // unreachable, since the client encoded both; the cluster would reject them
	}
	x.Merge(&y)
	data, _ := x.AppendBinary(nil)
	if len(data) > sketch.MaxEncodedSize {
		return false // too many layers and ranges for the spool or the cluster to accept
	}
	s.queue.pendingBytes += int64(len(data)) - int64(len(f.encodedSketch))
	f.encodedSketch, f.valueCount, f.precision = data, f.valueCount+d.valueCount, uint8(x.Precision())
	f.coarseWidthSeconds = max(f.coarseWidthSeconds, d.coarseWidthSeconds)
	f.createdUnix = max(f.createdUnix, d.createdUnix) // the newer values must not expire early
	f.group.pendingValueCount += d.valueCount
	s.spoolDelta(f)
	s.releaseDelta(d)
	return true
}
