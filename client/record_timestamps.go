package client

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxExplicitBuckets bounds the explicit-time buckets (see AddIntAt) that one handle keeps open. At
// the limit they are encoded and queued. A larger value yields fewer and fuller sketches from
// unordered input, and takes more memory.
const maxExplicitBuckets = 256

// explicitBucketBytes limits the explicit-time buckets of all handles together: one may be open per
// explicitBucketBytes of Options.MaxPendingBytes. It is the memory of a bucket with hundreds of
// values (BenchmarkIdleMemory), and six times the size of its encoded sketch. All open buckets
// therefore fit into the half of the queue that awaitCapacity keeps free.
const explicitBucketBytes = 12 << 10

// AddIntAt records v in the bucket that contains t. The cluster rejects timestamps that are too old
// or too new, which Recorder.Flush and Recorder.Err report. The zero time.Time is always rejected.
//
// AddIntAt applies backpressure to bulk imports. While more than half of Options.MaxPendingBytes is
// in use, it may block until the backlog shrinks, or until no batch has been acknowledged for 10 s.
// So do the other methods that take a timestamp.
func (h *Handle) AddIntAt(t time.Time, v int64) {
	if b, err := h.lockBucket(t, 1); err == nil {
		b.counts.AddInt(v)
		h.unlockAndWait()
	}
}

// AddIntNAt records v n times in the bucket that contains t. It does nothing if n is 0.
func (h *Handle) AddIntNAt(t time.Time, v int64, n uint64) {
	if n == 0 {
		return
	}
	if b, err := h.lockBucket(t, n); err == nil {
		b.counts.AddIntN(v, n)
		h.unlockAndWait()
	}
}

// AddAt records f in the bucket that contains t.
func (h *Handle) AddAt(t time.Time, f float64) error { return h.AddNAt(t, f, 1) }

// AddNAt records f n times in the bucket that contains t. It does nothing if n is 0.
func (h *Handle) AddNAt(t time.Time, f float64, n uint64) error {
	if n == 0 {
		return nil
	}
	// Validate first, so that no bucket is opened for an invalid value.
	if _, err := sketch.Float(f); err != nil {
		h.mu.Lock()
		_ = h.unlockAndRejectWith(notFiniteError(f), n) // the loss is recorded; the caller gets ErrNotFinite instead
		return err
	}
	b, err := h.lockBucket(t, n)
	if err != nil {
		return err
	}
	err = b.counts.AddN(f, n)
	h.unlockAndWait()
	return err
}

// AddSketchAt records all values of s in the bucket that contains t, as if each had been added with
// AddAt. Use it for sketches that were built elsewhere, such as by a gateway or from a histogram
// (sketch.Exponential, sketch.Explicit). It neither modifies nor retains s.
//
// A sketch that is coarser than the cluster's precision (see sketch.Sketch.Cap) is recorded as it
// is. Unless it is layered, the handle's other values in that bucket are coarsened to its scale;
// see sketch.Sketch.Separate. A layered sketch is only ingested once all members support it.
//
// The whole sketch is rejected if the bucket would exceed sketch.MaxCount values, or if t is zero
// or out of range. Recorder.Flush and Recorder.Err also report the returned *RefusedError.
func (h *Handle) AddSketchAt(t time.Time, s *sketch.Sketch) error {
	n := s.Count()
	if n == 0 {
		return nil
	}
	b, err := h.lockBucket(t, n)
	if err != nil {
		return err
	}
	b.merge(s)
	h.unlockAndWait()
	return nil
}

// unlockAndWait releases h.mu and, if explicit-time buckets were just queued, waits until the queue
// has capacity.
func (h *Handle) unlockAndWait() {
	spilled := h.spilled
	h.spilled = false
	h.mu.Unlock()
	if spilled {
		h.recorder.sender.awaitCapacity()
	}
}

// lockBucket acquires h.mu and returns the bucket that contains t. If n more values cannot be
// accepted, it records them as lost, releases h.mu and returns the error.
func (h *Handle) lockBucket(t time.Time, n uint64) (*explicitBucket, error) {
	start := bucketOf(t)
	h.mu.Lock()
	b, before := h.timed.find(start), uint64(0)
	if b != nil {
		before = b.count()
	}
	switch {
	case h.rejectErr != nil:
		return nil, h.unlockAndReject(n)
	case exceedsMaxCount(n, before):
		return nil, h.unlockAndRejectWith(maxCountError(n), n)
	case b != nil:
		return b, nil
	case t.IsZero():
		return nil, h.unlockAndRejectWith(&RefusedError{Reason: ReasonRange, Field: "time", Message: "the zero time.Time is not a valid timestamp"}, n)
	case start < window.MinTime || start >= window.MaxTime:
		return nil, h.unlockAndRejectWith(&RefusedError{Reason: ReasonRange, Field: "time", Message: fmt.Sprintf("%v is out of range", t)}, n)
	}
	return h.openExplicitBucket(start), nil
}

// openExplicitBucket returns the explicit-time bucket that begins at start, creating it if
// necessary. The caller holds h.mu.
func (h *Handle) openExplicitBucket(start int64) *explicitBucket {
	if b := h.timed.find(start); b != nil {
		return b
	}
	s := h.recorder.sender
	full := len(h.timed.spare) == 0 && s.explicitBuckets.Load()*explicitBucketBytes >= s.options.MaxPendingBytes
	if len(h.timed.buckets) >= maxExplicitBuckets || len(h.timed.buckets) > 0 && full {
		h.spill()
	}
	if len(h.timed.spare) == 0 {
		s.explicitBuckets.Add(1)
	}
	return h.timed.add(start)
}

// spill encodes and queues the explicit-time buckets. The caller holds h.mu.
func (h *Handle) spill() {
	out := newDeltaList(&h.recorder.account)
	h.timed.drain(func(start int64, s *sketch.Sketch) { out.emit(h.metric, h.recorder.node, start, s) })
	h.spilled = true
	h.recorder.sender.enqueue(out)
}

// detachExplicit removes the explicit-time buckets from the handle and returns them. The caller
// holds h.mu.
func (h *Handle) detachExplicit() explicitBucketSet {
	explicit := h.timed
	h.timed = explicitBucketSet{}
	h.recorder.sender.explicitBuckets.Add(-int64(len(explicit.buckets) + len(explicit.spare)))
	return explicit
}

// explicitBucketSet holds a Handle's buckets of values that came with a timestamp, keyed by start
// time. The zero value is empty.
type explicitBucketSet struct {
	buckets map[int64]*explicitBucket
	last    *explicitBucket // cache of the last lookup, since consecutive values usually share a bucket

	// spare holds drained recorders for reuse. They keep their allocated pages, which would take as
	// long to allocate again as adding 200 values.
	spare []*sketch.Recorder
}

// explicitBucket holds the values of one bucket that were recorded with an explicit timestamp.
type explicitBucket struct {
	start  int64 // Unix seconds
	counts *sketch.Recorder
	merged *sketch.Sketch // merge of the sketches from AddSketchAt, or nil
}

func (b *explicitBucket) count() uint64 {
	if b.merged != nil {
		return b.merged.Count() + b.counts.Count()
	}
	return b.counts.Count()
}

// merge adds the values of s to the bucket.
func (b *explicitBucket) merge(s *sketch.Sketch) {
	if b.merged == nil {
		b.merged = new(sketch.Sketch)
	}
	// Merge uses the lower of the two precisions, which could be below the cluster's, so refine a
	// copy first. The copy shares the bins of s but only reads them.
	fine := *s
	fine.Refine(sketch.MaxPrecision)
	b.merged.Merge(&fine)
}

// find returns the bucket that begins at start, or nil.
func (h *explicitBucketSet) find(start int64) *explicitBucket {
	if h.last == nil || h.last.start != start {
		h.last = h.buckets[start]
	}
	return h.last
}

// add creates the bucket that begins at start. It must not exist yet.
func (h *explicitBucketSet) add(start int64) *explicitBucket {
	if h.buckets == nil {
		h.buckets = make(map[int64]*explicitBucket)
	}
	b := &explicitBucket{start: start}
	if last := len(h.spare) - 1; last >= 0 {
		b.counts, h.spare = h.spare[last], h.spare[:last]
	} else {
		b.counts = new(sketch.Recorder)
	}
	h.buckets[start], h.last = b, b
	return b
}

// drain emits and removes all buckets, oldest first. Their recorders are kept for reuse.
func (h *explicitBucketSet) drain(emit func(start int64, s *sketch.Sketch)) {
	for _, start := range slices.Sorted(maps.Keys(h.buckets)) {
		b := h.buckets[start]
		s := b.counts.Drain()
		if b.merged != nil {
			s.Merge(b.merged)
		}
		emit(start, s)
		h.spare = append(h.spare, b.counts)
	}
	clear(h.buckets)
	h.last = nil
}
