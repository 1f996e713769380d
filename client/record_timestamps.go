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
// therefore fit into the half of the queue that awaitMemoryCapacity keeps free.
const explicitBucketBytes = 12 << 10

// AddIntAt records v in the bucket that contains t. The cluster rejects timestamps that are too old
// or too new, which Recorder.Flush and Recorder.Err report. The zero time.Time is always rejected.
//
// AddIntAt applies backpressure to bulk imports. While more than half of Options.MaxPendingBytes is
// in use, it may block until the backlog shrinks, or until no batch has been acknowledged for 10 s.
// So do the other methods that take a timestamp.
func (h *Handle) AddIntAt(t time.Time, v int64) {
	if b, err := h.lockBucketAt(t, 1); err == nil {
		b.recorder.AddInt(v)
		h.unlockAndApplyBackpressure()
	}
}

// AddIntNAt records v n times in the bucket that contains t. It does nothing if n is 0.
func (h *Handle) AddIntNAt(t time.Time, v int64, n uint64) {
	if n == 0 {
		return
	}
	if b, err := h.lockBucketAt(t, n); err == nil {
		b.recorder.AddIntN(v, n)
		h.unlockAndApplyBackpressure()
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
	b, err := h.lockBucketAt(t, n)
	if err != nil {
		return err
	}
	err = b.recorder.AddN(f, n)
	h.unlockAndApplyBackpressure()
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
	b, err := h.lockBucketAt(t, n)
	if err != nil {
		return err
	}
	b.merge(s)
	h.unlockAndApplyBackpressure()
	return nil
}

// unlockAndApplyBackpressure releases h.mu and, if explicit-time buckets were just queued, waits until the queue
// has capacity.
func (h *Handle) unlockAndApplyBackpressure() {
	spilled := h.backpressurePending
	h.backpressurePending = false
	h.mu.Unlock()
	if spilled {
		h.recorder.sender.awaitMemoryCapacity()
	}
}

// lockBucketAt acquires h.mu and returns the bucket that contains t. If n more values cannot be
// accepted, it records them as lost, releases h.mu and returns the error.
func (h *Handle) lockBucketAt(t time.Time, n uint64) (*timestampedBucket, error) {
	start := bucketOf(t)
	h.mu.Lock()
	b, before := h.timestampedBuckets.find(start), uint64(0)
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
	return h.openTimestampedBucket(start), nil
}

// openTimestampedBucket returns the explicit-time bucket that begins at start, creating it if
// necessary. The caller holds h.mu.
func (h *Handle) openTimestampedBucket(start int64) *timestampedBucket {
	if b := h.timestampedBuckets.find(start); b != nil {
		return b
	}
	s := h.recorder.sender
	full := len(h.timestampedBuckets.spareRecorders) == 0 && s.timestampedBucketCount.Load()*explicitBucketBytes >= s.options.MaxPendingBytes
	if len(h.timestampedBuckets.buckets) >= maxExplicitBuckets || len(h.timestampedBuckets.buckets) > 0 && full {
		h.enqueueTimestampedBuckets()
	}
	if len(h.timestampedBuckets.spareRecorders) == 0 {
		s.timestampedBucketCount.Add(1)
	}
	return h.timestampedBuckets.add(start)
}

// enqueueTimestampedBuckets encodes and queues the explicit-time buckets. The caller holds h.mu.
func (h *Handle) enqueueTimestampedBuckets() {
	out := newDeltaList(&h.recorder.sourceState)
	h.timestampedBuckets.drain(func(start int64, s *sketch.Sketch) { out.emit(h.metric, h.recorder.node, start, s) })
	h.backpressurePending = true
	h.recorder.sender.enqueue(out)
}

// detachTimestampedBuckets removes the explicit-time buckets from the handle and returns them. The caller
// holds h.mu.
func (h *Handle) detachTimestampedBuckets() timestampedBucketSet {
	explicit := h.timestampedBuckets
	h.timestampedBuckets = timestampedBucketSet{}
	h.recorder.sender.timestampedBucketCount.Add(-int64(len(explicit.buckets) + len(explicit.spareRecorders)))
	return explicit
}

// timestampedBucketSet holds a Handle's buckets of values that came with a timestamp, keyed by start
// time. The zero value is empty.
type timestampedBucketSet struct {
	buckets  map[int64]*timestampedBucket
	lastUsed *timestampedBucket // cache of the last lookup, since consecutive values usually share a bucket

	// spareRecorders holds drained recorders for reuse. They keep their allocated pages, which would take as
	// long to allocate again as adding 200 values.
	spareRecorders []*sketch.Recorder
}

// timestampedBucket holds the values of one bucket that were recorded with an explicit timestamp.
type timestampedBucket struct {
	start         int64 // Unix seconds
	recorder      *sketch.Recorder
	addedSketches *sketch.Sketch // merge of the sketches from AddSketchAt, or nil
}

func (b *timestampedBucket) count() uint64 {
	if b.addedSketches != nil {
		return b.addedSketches.Count() + b.recorder.Count()
	}
	return b.recorder.Count()
}

// merge adds the values of s to the bucket.
func (b *timestampedBucket) merge(s *sketch.Sketch) {
	if b.addedSketches == nil {
		b.addedSketches = new(sketch.Sketch)
	}
	// Merge uses the lower of the two precisions, which could be below the cluster's, so refine a
	// copy first. The copy shares the bins of s but only reads them.
	fine := *s
	fine.Refine(sketch.MaxPrecision)
	b.addedSketches.Merge(&fine)
}

// find returns the bucket that begins at start, or nil.
func (h *timestampedBucketSet) find(start int64) *timestampedBucket {
	if h.lastUsed == nil || h.lastUsed.start != start {
		h.lastUsed = h.buckets[start]
	}
	return h.lastUsed
}

// add creates the bucket that begins at start. It must not exist yet.
func (h *timestampedBucketSet) add(start int64) *timestampedBucket {
	if h.buckets == nil {
		h.buckets = make(map[int64]*timestampedBucket)
	}
	b := &timestampedBucket{start: start}
	if last := len(h.spareRecorders) - 1; last >= 0 {
		b.recorder, h.spareRecorders = h.spareRecorders[last], h.spareRecorders[:last]
	} else {
		b.recorder = new(sketch.Recorder)
	}
	h.buckets[start], h.lastUsed = b, b
	return b
}

// drain emits and removes all buckets, oldest first. Their recorders are kept for reuse.
func (h *timestampedBucketSet) drain(emit func(start int64, s *sketch.Sketch)) {
	for _, start := range slices.Sorted(maps.Keys(h.buckets)) {
		b := h.buckets[start]
		s := b.recorder.Drain()
		if b.addedSketches != nil {
			s.Merge(b.addedSketches)
		}
		emit(start, s)
		h.spareRecorders = append(h.spareRecorders, b.recorder)
	}
	clear(h.buckets)
	h.lastUsed = nil
}
