package client

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxTimestampedBuckets limits how many buckets one handle keeps open for values with explicit
// timestamps (see AddIntAt). At the limit the buckets are encoded and queued for sending. A larger
// value yields fewer and fuller sketches from unordered input, and takes more memory.
const maxTimestampedBuckets = 256

// timestampedBucketBytes estimates the memory of one open bucket of values with explicit
// timestamps. The client limits the number of such buckets so that they fit into
// Options.MaxPendingBytes. The figure is that of a bucket with thousands of latencies.
//
// Encoding shrinks a bucket to a sixth of this size. Backpressure keeps half of the memory limit
// free, so there is enough memory to encode all open buckets at once.
const timestampedBucketBytes = 12 << 10

// AddIntAt records v in the bucket that contains t. The cluster rejects timestamps that are too old
// or too new, and Recorder.Flush and Recorder.Err report the loss. The zero time.Time is always
// rejected.
//
// All methods that take a timestamp apply backpressure, for the sake of bulk imports. They may
// block while more than half of Options.MaxPendingBytes is in use. They stop blocking if no batch
// is acknowledged for 10 s.
func (h *Handle) AddIntAt(t time.Time, v int64) {
	if h.discards() {
		return
	}
	if b, err := h.lockAndGetBucket(t, 1); err == nil {
		b.recorder.AddInt(v)
		h.unlockAndApplyBackpressure()
	}
}

// AddIntNAt records v n times in the bucket that contains t. It does nothing if n is 0.
func (h *Handle) AddIntNAt(t time.Time, v int64, n uint64) {
	if n == 0 || h.discards() {
		return
	}
	if b, err := h.lockAndGetBucket(t, n); err == nil {
		b.recorder.AddIntN(v, n)
		h.unlockAndApplyBackpressure()
	}
}

// AddAt records f in the bucket that contains t.
func (h *Handle) AddAt(t time.Time, f float64) error { return h.AddNAt(t, f, 1) }

// AddNAt records f n times in the bucket that contains t. It does nothing if n is 0.
func (h *Handle) AddNAt(t time.Time, f float64, n uint64) error {
	if n == 0 || h.discards() {
		return nil
	}
	// Validate first, so that no bucket is opened for an invalid value.
	if _, err := sketch.Float(f); err != nil {
		h.mu.Lock()
		_ = h.unlockAndRejectValuesWithError(notFiniteError(f), n) // the loss is recorded; the caller gets ErrNotFinite instead
		return err
	}
	b, err := h.lockAndGetBucket(t, n)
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
// If s has a lower scale than the cluster's precision (see sketch.Sketch.Cap), the handle's other
// values in that bucket are reduced to the same scale. To avoid that, pass a layered sketch; see
// sketch.Sketch.Separate.
//
// AddSketchAt returns a *RefusedError and records nothing if t is zero or out of range, or if the
// bucket would exceed sketch.MaxCount values. Recorder.Flush and Recorder.Err also report that
// error.
func (h *Handle) AddSketchAt(t time.Time, s *sketch.Sketch) error {
	n := s.Count()
	if n == 0 || h.discards() {
		return nil
	}
	b, err := h.lockAndGetBucket(t, n)
	if err != nil {
		return err
	}
	b.merge(s)
	h.unlockAndApplyBackpressure()
	return nil
}

// unlockAndApplyBackpressure releases h.mu. If the handle has just queued its timestamped buckets
// for sending, it then waits until the send queue has capacity.
func (h *Handle) unlockAndApplyBackpressure() {
	mustWait := h.needsBackpressure
	h.needsBackpressure = false
	h.mu.Unlock()
	if mustWait {
		h.sender.awaitMemoryCapacity()
	}
}

// lockAndGetBucket acquires h.mu and returns the bucket that contains t. If the bucket
// cannot accept n more values, it releases h.mu, records the values as lost, and returns the error.
func (h *Handle) lockAndGetBucket(t time.Time, n uint64) (*timestampedBucket, error) {
	start := bucketStartOf(t)
	h.mu.Lock()
	b, before := h.timestampedBuckets.find(start), uint64(0)
	if b != nil {
		before = b.count()
	}
	switch {
	case !h.acceptsValues():
		return nil, h.unlockAndRejectValues(n)
	case exceedsMaxCount(n, before):
		return nil, h.unlockAndRejectValuesWithError(maxCountError(n), n)
	case b != nil:
		return b, nil
	}

	if e := checkTimestamp(t); e != nil {
		return nil, h.unlockAndRejectValuesWithError(e, n)
	}
	return h.openTimestampedBucket(start), nil
}

func checkTimestamp(t time.Time) *RefusedError {
	if t.IsZero() {
		return &RefusedError{Reason: ReasonRange, Field: "time", Message: "the zero time.Time is not a valid timestamp"}
	}
	if start := bucketStartOf(t); start < window.MinTime || start >= window.MaxTime {
		return &RefusedError{Reason: ReasonRange, Field: "time", Message: fmt.Sprintf("%v is out of range", t)}
	}
	return nil
}

// openTimestampedBucket returns the bucket that begins at start, and creates it if necessary. The
// bucket is for values with explicit timestamps. The caller holds h.mu.
func (h *Handle) openTimestampedBucket(start int64) *timestampedBucket {
	if b := h.timestampedBuckets.find(start); b != nil {
		return b
	}
	s := h.sender
	full := len(h.timestampedBuckets.spareRecorders) == 0 && s.timestampedBucketCount.Load()*timestampedBucketBytes >= s.options.MaxPendingBytes
	if len(h.timestampedBuckets.byStart) >= maxTimestampedBuckets || len(h.timestampedBuckets.byStart) > 0 && full {
		h.enqueueTimestampedBuckets()
	}
	if len(h.timestampedBuckets.spareRecorders) == 0 {
		s.timestampedBucketCount.Add(1)
	}
	return h.timestampedBuckets.add(start)
}

// enqueueTimestampedBuckets encodes the buckets of values with a timestamp, and queues them for
// sending. The caller holds h.mu.
func (h *Handle) enqueueTimestampedBuckets() {
	out := newDeltaList(h.source)
	h.timestampedBuckets.drain(func(start int64, s *sketch.Sketch) { out.addSketch(h.metric, h.node, start, s) })
	h.needsBackpressure = true
	h.sender.enqueue(out)
}

// detachTimestampedBuckets removes the buckets of values with a timestamp from the handle, and
// returns them. The caller holds h.mu.
func (h *Handle) detachTimestampedBuckets() timestampedBucketSet {
	timestamped := h.timestampedBuckets
	h.timestampedBuckets = timestampedBucketSet{}
	h.hasDrainedValues = h.hasDrainedValues || len(timestamped.byStart) > 0
	h.sender.timestampedBucketCount.Add(-int64(len(timestamped.byStart) + len(timestamped.spareRecorders)))
	return timestamped
}

// timestampedBucketSet holds a Handle's buckets of values that came with a timestamp, keyed by start
// time. The zero value is empty.
type timestampedBucketSet struct {
	byStart  map[int64]*timestampedBucket
	lastUsed *timestampedBucket // cache of the last lookup, since consecutive values usually share a bucket

	// spareRecorders holds empty sketch recorders, so that their memory can be reused. Allocating
	// that memory again would take as long as adding 200 values.
	spareRecorders []*sketch.Recorder
}

// timestampedBucket holds the values of one bucket that were recorded with an explicit timestamp.
type timestampedBucket struct {
	start          int64 // start of the bucket, in Unix seconds
	recorder       *sketch.Recorder
	importedSketch *sketch.Sketch // all sketches from AddSketchAt, merged into one; may be nil
}

func (b *timestampedBucket) count() uint64 {
	if b.importedSketch != nil {
		return b.importedSketch.Count() + b.recorder.Count()
	}
	return b.recorder.Count()
}

// merge adds the values of s to the bucket.
func (b *timestampedBucket) merge(s *sketch.Sketch) {
	if b.importedSketch == nil {
		b.importedSketch = new(sketch.Sketch)
	}
	// Merge keeps the lower of two precisions, and s may be less precise than the cluster. So merge
	// a shallow copy of s that has the maximum precision. The shared bins are only read.
	fine := *s
	fine.Refine(sketch.MaxPrecision)
	b.importedSketch.Merge(&fine)
}

// find returns the bucket that begins at start, or nil.
func (set *timestampedBucketSet) find(start int64) *timestampedBucket {
	if set.lastUsed == nil || set.lastUsed.start != start {
		set.lastUsed = set.byStart[start]
	}
	return set.lastUsed
}

// add creates the bucket that begins at start. It must not exist yet.
func (set *timestampedBucketSet) add(start int64) *timestampedBucket {
	if set.byStart == nil {
		set.byStart = make(map[int64]*timestampedBucket)
	}
	b := &timestampedBucket{start: start}
	if last := len(set.spareRecorders) - 1; last >= 0 {
		b.recorder, set.spareRecorders = set.spareRecorders[last], set.spareRecorders[:last]
	} else {
		b.recorder = new(sketch.Recorder)
	}
	set.byStart[start], set.lastUsed = b, b
	return b
}

// drain passes the sketch of each bucket to emit, oldest first, and removes the buckets. Their
// recorders are kept for reuse.
func (set *timestampedBucketSet) drain(emit func(start int64, s *sketch.Sketch)) {
	for _, start := range slices.Sorted(maps.Keys(set.byStart)) {
		b := set.byStart[start]
		s := b.recorder.Drain()
		if b.importedSketch != nil {
			s.Merge(b.importedSketch)
		}
		emit(start, s)
		set.spareRecorders = append(set.spareRecorders, b.recorder)
	}
	clear(set.byStart)
	set.lastUsed = nil
}
