package client

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// bucketSeconds is the width of the client's buckets. No cluster has narrower buckets. If a
// cluster's base buckets are wider, the client aligns its start times to them when it builds a
// batch.
const bucketSeconds = 10

// tallyThreshold is the number of AddInt calls in one bucket after which a handle switches to
// lock-free counters (sketch.Tally). The counters are faster but take up to 2 KiB per power of two,
// which is not worthwhile for fewer values.
const tallyThreshold = 4096

// Handle records the values of one metric on one node. It is safe for concurrent use. Recording does
// not allocate once the handle's sketch has grown to the range and rate of the values.
//
// A handle may be kept for any time. While it is idle, it does not count towards Options.MaxMetrics.
//
// At high rates AddInt is lock-free, so goroutines that record different values do not block each
// other. Each value lands in exactly one bucket, even if the bucket ends concurrently.
//
// A value goes into the bucket of the present time. At high rates the client skips the clock, which
// costs several times as much as recording a value; see "Processes that are frozen" in the package
// documentation. AddIntAt and AddAt take a timestamp from the caller instead.
type Handle struct {
	sender *sender // the recorder's sender; this copy saves a load for each value

	timeUnit time.Duration // the duration of the value 1; 0 unless the metric has a unit of time

	// lockFreeCounters counts integers without a lock. It is nil while the rate of values is low.
	//
	// To replace it, hold mu and close the old sketch.Tally first. A concurrent Add on the old
	// Tally then fails, and AddInt falls back to the lock.
	lockFreeCounters atomic.Pointer[sketch.Tally]

	mu                  sync.Mutex // guards the fields below, up to lastUsedBucket
	currentBucketValues sketch.Recorder
	// number of AddInt calls in the current bucket that took the lock; at tallyThreshold, the
	// handle switches to lock-free counters
	lockedAddCount     uint64
	timestampedBuckets timestampedBucketSet // buckets of values that came with a timestamp
	// set when an Add method has queued data for sending; after unlocking, that method waits if the
	// send queue is too full
	needsBackpressure bool

	// values flushed by the handle's Local buffers; one entry per buffer
	flushedValues []*flushedLocalValues

	// rejectErr is set if the metric or node ID is invalid or the recorder is closed. All values
	// are then rejected with it.
	rejectErr      *RefusedError
	sketchReleased bool // the handle was idle, so the memory of currentBucketValues has been released

	isReleased       atomic.Bool // the next value must register the handle with its recorder; see releaseIdleHandles
	hasDrainedValues bool        // values were drained in the current bucket
	lastUsedBucket   int64       // the last bucket with values, numbered as in metricTable

	source   *sourceState
	recorder *Recorder // nil if the handle is part of a MedianTracker
	node     string
	metric   window.Metric
}

// acceptsValues prepares the handle for a value. If it returns false, h.rejectErr is set. The caller holds h.mu.
func (h *Handle) acceptsValues() bool {
	return h.rejectErr == nil && !h.isReleased.Load() && !h.source.isReleased.Load() || h.register()
}

// register is the slow path of acceptsValues.
func (h *Handle) register() bool {
	if h.rejectErr != nil {
		return false
	}

	// The handle goes first. Otherwise the sender could release the recorder in between, without seeing the handle.
	isListed := !h.isReleased.Load() || h.recorder.registerHandle(h)
	if !isListed || !h.source.ensureRegistered() {
		h.rejectErr = errAddedAfterClose
	}
	return h.rejectErr == nil
}

// AddInt records v.
func (h *Handle) AddInt(v int64) {
	if h.discards() {
		return
	}
	h.sender.prepareBucket()
	if t := h.lockFreeCounters.Load(); t == nil || !t.Add(v) {
		h.addUnderLock(v)
	}
}

// addUnderLock acquires h.mu and records v. If the handle has lock-free counters, it extends their
// range to include v, so that similar values need no lock.
func (h *Handle) addUnderLock(v int64) {
	h.mu.Lock()
	if !h.acceptsValues() {
		h.unlockAndRejectValues(1)
		return
	}
	h.currentBucketValues.AddInt(v)
	if t := h.lockFreeCounters.Load(); t != nil {
		t.Widen(v, &h.currentBucketValues)
	} else if h.lockedAddCount++; h.lockedAddCount >= tallyThreshold {
		h.lockFreeCounters.Store(new(sketch.Tally))
	}
	h.mu.Unlock()
}

// drainLockFreeCounters moves the values that were counted without a lock into
// h.currentBucketValues. It removes the lock-free counters from the handle, and returns them. The
// caller holds h.mu.
func (h *Handle) drainLockFreeCounters() *sketch.Tally {
	t := h.lockFreeCounters.Load()
	if t != nil {
		t.Close(&h.currentBucketValues)
		h.lockFreeCounters.Store(nil)
	}
	h.lockedAddCount = 0
	return t
}

// AddInts records every value in vs. It is faster than calling AddInt for each.
func (h *Handle) AddInts(vs []int64) {
	if h.discards() {
		return
	}
	h.sender.prepareBucket()
	h.mu.Lock()
	if !h.acceptsValues() {
		h.unlockAndRejectValues(uint64(len(vs)))
		return
	}
	h.currentBucketValues.AddInts(vs)
	h.mu.Unlock()
}

// AddIntN records v n times, and does nothing if n is 0. The values are rejected if the bucket
// would exceed sketch.MaxCount values.
func (h *Handle) AddIntN(v int64, n uint64) {
	if n == 0 || h.discards() {
		return
	}
	h.sender.prepareBucket()
	h.mu.Lock()
	if !h.acceptsValues() {
		h.unlockAndRejectValues(n)
		return
	}
	if exceedsMaxCount(n, h.currentBucketValues.Count()) {
		h.unlockAndRejectValuesWithError(maxCountError(n), n)
		return
	}
	h.currentBucketValues.AddIntN(v, n)
	h.mu.Unlock()
}

// Add records f. It returns ErrNotFinite if f is NaN or infinite.
func (h *Handle) Add(f float64) error { return h.AddN(f, 1) }

// AddN records f n times.
func (h *Handle) AddN(f float64, n uint64) error {
	if n == 0 || h.discards() {
		return nil
	}
	h.sender.prepareBucket()
	h.mu.Lock()
	if !h.acceptsValues() {
		return h.unlockAndRejectValues(n)
	}
	if exceedsMaxCount(n, h.currentBucketValues.Count()) {
		return h.unlockAndRejectValuesWithError(maxCountError(n), n)
	}
	if err := h.currentBucketValues.AddN(f, n); err != nil {
		h.unlockAndRejectValuesWithError(notFiniteError(f), n)
		return err
	}
	h.mu.Unlock()
	return nil
}

// AddDuration records d in the unit that the metric's name ends in: _ns, _us, _ms or _s, or a word as in _millis,
// _seconds or _minutes. It keeps fractions, so 1.5 ms in request_ms is 1.5. Like Add, it takes a lock for those.
//
// If the metric has no unit of time, the value is rejected with ReasonBadMetric, and Recorder.Flush and
// Recorder.Err report the loss.
func (h *Handle) AddDuration(d time.Duration) {
	switch {
	case h.discards():
	case h.timeUnit == 0:
		h.rejectDuration()
	case d%h.timeUnit == 0:
		h.AddInt(int64(d / h.timeUnit))
	default:
		_ = h.Add(float64(d) / float64(h.timeUnit)) // the quotient is finite, and any loss is recorded
	}
}

// rejectDuration records the loss of a duration that the metric has no unit for.
func (h *Handle) rejectDuration() {
	h.mu.Lock()
	e := &RefusedError{Reason: ReasonBadMetric, Field: "unit",
		Message: h.metric.Name() + " has no unit of time, which AddDuration needs: end the name in _ns, _us, _ms or _seconds"}
	if !h.acceptsValues() {
		e = h.rejectErr
	}
	_ = h.unlockAndRejectValuesWithError(e, 1) // the loss is recorded, and AddDuration returns no error
}

// Adds records every finite value in fs. It is faster than calling Add for each. If any value is
// NaN or infinite, Adds skips it and returns ErrNotFinite.
func (h *Handle) Adds(fs []float64) (err error) {
	if h.discards() {
		return nil
	}
	h.sender.prepareBucket()
	for len(fs) > 0 {
		n := h.addUntilNonFinite(fs)
		if n == len(fs) {
			return err
		}
		h.mu.Lock()
		if !h.acceptsValues() {
			return h.unlockAndRejectValues(uint64(len(fs) - n))
		}
		_ = h.unlockAndRejectValuesWithError(notFiniteError(fs[n]), 1) // the loss is recorded; the caller gets ErrNotFinite instead
		err, fs = ErrNotFinite, fs[n+1:]
	}
	return err
}

// addUntilNonFinite records the values of fs up to the first NaN or infinity, and returns how many
// it recorded. It records nothing if the handle rejects all values.
func (h *Handle) addUntilNonFinite(fs []float64) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.acceptsValues() {
		return 0
	}
	for i, f := range fs {
		if h.currentBucketValues.Add(f) != nil {
			return i
		}
	}
	return len(fs)
}

// unlockAndRejectValues releases h.mu, which the caller holds, and records n values as lost because
// of h.rejectErr.
func (h *Handle) unlockAndRejectValues(n uint64) error {
	return h.unlockAndRejectValuesWithError(h.rejectErr, n)
}

func (h *Handle) unlockAndRejectValuesWithError(e *RefusedError, n uint64) error {
	h.mu.Unlock()
	h.source.recordRejectedValues(*e, string(h.metric), h.node, n)
	return e.wrapIfAddedAfterClose()
}

func notFiniteError(f float64) *RefusedError {
	return &RefusedError{Reason: ReasonNotFinite, Field: "value", Message: fmt.Sprintf("%v is not a finite number", f)}
}

// exceedsMaxCount reports whether adding n values to a sketch with existingCount values would
// exceed sketch.MaxCount. Methods that add a single value skip this check, since they cannot reach
// the limit in practice.
func exceedsMaxCount(n, existingCount uint64) bool {
	return n > sketch.MaxCount || existingCount > sketch.MaxCount-n
}

func maxCountError(n uint64) *RefusedError {
	return &RefusedError{Reason: ReasonRange, Field: "count",
		Message: fmt.Sprintf("%d values are too many for one sketch", n), Limit: fmt.Sprint(uint64(sketch.MaxCount))}
}

// drain removes all recorded values from the handle, and passes them to emit as one sketch per
// bucket. start is the start of the current bucket.
func (h *Handle) drain(start int64, emit sketchConsumer) {
	h.mu.Lock()
	timestamped := h.detachTimestampedBuckets()
	var s *sketch.Sketch
	tally := h.drainLockFreeCounters()
	switch n := h.currentBucketValues.Count(); {
	case n > 0:
		s, h.sketchReleased = h.currentBucketValues.Drain(), false
		if tally != nil && n >= tallyThreshold {
			h.lockFreeCounters.Store(tally.Next())
		}
	case !h.sketchReleased:
		// The handle has been idle since it was last drained, so release the memory of its sketch.
		h.currentBucketValues, h.sketchReleased = sketch.Recorder{}, true
	}
	s = h.drainFlushedValues(s)
	h.hasDrainedValues = h.hasDrainedValues || s != nil
	h.mu.Unlock()

	timestamped.drain(func(at int64, late *sketch.Sketch) {
		if at == start && s != nil {
			s.Merge(late)
		} else {
			emit(h.metric, h.node, at, late)
		}
	})
	if s != nil {
		emit(h.metric, h.node, start, s)
	}
}

// drainTimestamped removes the values that were recorded with a timestamp, and passes them to emit
// as one sketch per bucket.
func (h *Handle) drainTimestamped(emit sketchConsumer) {
	h.mu.Lock()
	timestamped := h.detachTimestampedBuckets()
	h.mu.Unlock()
	timestamped.drain(func(start int64, s *sketch.Sketch) { emit(h.metric, h.node, start, s) })
}

func (h *Handle) rejectNewValues() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.rejectErr == nil {
		h.rejectErr = errAddedAfterClose
	}
	h.drainLockFreeCounters()
	for _, s := range h.flushedValues {
		s.mu.Lock()
		s.rejectErr = h.rejectErr
		s.mu.Unlock()
	}
}

// unqueuedValueCount returns the number of recorded values that are not yet queued for sending.
func (h *Handle) unqueuedValueCount() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.unqueuedValueCountLocked()
}

func (h *Handle) unqueuedValueCountLocked() uint64 {
	n := h.currentBucketValues.Count()
	if t := h.lockFreeCounters.Load(); t != nil {
		n += t.Count()
	}
	for _, s := range h.flushedValues {
		s.mu.Lock()
		n += s.currentBucketValues.Count()
		s.mu.Unlock()
	}
	for _, b := range h.timestampedBuckets.byStart {
		n += b.count()
	}
	return n
}
