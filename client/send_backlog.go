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
	if s.queue.bytes <= limit {
		return
	}
	for a := range s.accounts {
		a.releaseHeld()
	}
	s.mergeWithin(bucketSeconds, math.MaxInt64, 0)
	keep := int64(float64(limit) * shrinkTarget)
	for _, step := range coarsenSteps {
		if s.queue.bytes <= limit {
			return
		}
		if w := s.mergeWithin(step.width, s.openBucket-step.minAgeSeconds, keep); w.Values > 0 {
			s.stats.Coarsened += w.Values
			s.queueCoarsenReport(w)
		}
	}
	if s.queue.bytes <= limit {
		return
	}
	n := 0
	for ; n < len(s.queue.ready) && s.queue.bytes > keep; n++ {
		d := s.queue.ready[n]
		s.resolveDelta(d)
		s.recordLoss(d.account, RefusedError{Reason: ReasonMemory, Sketches: 1,
			Message: "memory limit for unsent sketches reached", Limit: fmt.Sprint(limit, " bytes")}, d.asDropped())
	}
	s.queue.ready = append([]*delta(nil), s.queue.ready[n:]...)
}

// mergeWithin merges queued deltas of the same source and series that fall into the same cell, an
// aligned span of the given width. It works from the oldest cell to the cell that begins at until,
// and stops early once at most keep bytes are unresolved. A delta merged from several buckets
// starts at the start of its cell, which is also the start of a bucket. The result describes the
// values that changed bucket. The caller holds sender.mu.
func (s *sender) mergeWithin(width window.Width, until, keep int64) (moved Coarsened) {
	type key struct {
		account *account
		metric  window.Metric
		node    string
		cell    int64
	}
	old := slices.Clone(s.queue.ready)
	slices.SortStableFunc(old, func(a, b *delta) int { return cmp.Compare(width.Floor(a.start), width.Floor(b.start)) })
	first := make(map[key]*delta, len(old))
	gone := make(map[*delta]bool)
	for _, d := range old {
		k := key{d.account, d.metric, d.node, width.Floor(d.start)}
		if s.queue.bytes <= keep || k.cell > until {
			break
		}
		f := first[k]
		if f == nil {
			first[k] = d
			continue
		}
		alone := f.count
		if !s.mergeInto(f, d) {
			first[k] = d // f is full, so merge further deltas into d
			continue
		}
		gone[d] = true
		was := f.start
		if was != d.start {
			f.start, f.width = k.cell, max(f.width, int64(width))
		}
		if was != f.start {
			moved.add(width, k.cell, alone)
		}
		if d.start != f.start {
			moved.add(width, k.cell, d.count)
		}
	}
	s.queue.ready = slices.DeleteFunc(s.queue.ready, func(d *delta) bool { return gone[d] })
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

// mergeInto merges d into f and resolves d. It returns false and changes nothing if the result
// would be too large. The caller holds sender.mu.
func (s *sender) mergeInto(f, d *delta) bool {
	if f.count+d.count > sketch.MaxCount {
		return false
	}
	var x, y sketch.Sketch
	if x.UnmarshalBinary(f.data) != nil || y.UnmarshalBinary(d.data) != nil {
		return false // unreachable, since the client encoded both; the cluster would reject them
	}
	x.Merge(&y)
	data, _ := x.AppendBinary(nil)
	if len(data) > sketch.MaxEncodedSize {
		return false // too many layers and ranges for the spool or the cluster to accept
	}
	s.queue.bytes += int64(len(data)) - int64(len(f.data))
	f.data, f.count, f.precision = data, f.count+d.count, uint8(x.Precision())
	f.width = max(f.width, d.width)
	f.created = max(f.created, d.created) // the newer values must not expire early
	f.group.values += d.count
	s.spoolDelta(f)
	s.resolveDelta(d)
	return true
}
