package client

import (
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// localBufferLen is the number of values that a Local buffers. A larger buffer costs 8 bytes per
// value and gains little, since flushing already costs only 0.1 ns per value.
const localBufferLen = 128

// Local is a buffer in front of a Handle for use by one goroutine. At high rates it needs no lock
// and only one atomic load per value, so it is faster than Handle.AddInt at any number of
// goroutines. It is NOT safe for concurrent use: each goroutine gets its own from Handle.Local, and
// must close it.
//
// A Local buffers up to 128 values. It passes them to the Handle when the buffer is full, when the
// first value of a new bucket is added, and on Flush or Close. Values keep their original bucket,
// however late they are flushed.
//
// A goroutine that is about to pause should call Flush. Buffered values are not sent, and are lost
// if the process exits. Recorder.Flush and Recorder.Close do not wait for them.
type Local struct {
	burstBucketStart    *atomic.Int64 // the sender's burstDetector.bucketStart
	bufferedBucketStart int64         // start of the bucket that the buffered values belong to
	bufferedCount       int
	buffer              [localBufferLen]int64
	flushedValues       *flushedLocalValues
	closed              bool

	_ [64]byte // padding against false sharing between the buffers of different goroutines
}

// flushedLocalValues holds the values that one per-goroutine buffer (a Local) has flushed, until
// they are queued for sending. It has its own lock, so that the buffers of a Handle do not contend
// with each other.
type flushedLocalValues struct {
	handle *Handle

	mu                  sync.Mutex // guards the fields below; acquired after Handle.mu
	currentBucketValues sketch.Recorder
	sketchReleased      bool
	rejectErr           *RefusedError
	closed              bool // the Local is closed, so no more values will arrive
}

// Local returns a new Local for the calling goroutine. The goroutine must close it; until then it
// takes as much memory as a Handle.
func (h *Handle) Local() *Local {
	if h.discards() {
		// In the state after Close, AddInt always takes its slow path, and Flush and Close do nothing.
		return &Local{closed: true, bufferedCount: localBufferLen, flushedValues: &flushedLocalValues{handle: h}}
	}

	h.recorder.openBufferCount.Add(1)
	s := &flushedLocalValues{handle: h}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.acceptsValues() {
		s.rejectErr = h.rejectErr
	}
	h.flushedValues = append(h.flushedValues, s)
	return &Local{
		burstBucketStart:    &h.sender.burst.bucketStart,
		bufferedBucketStart: h.sender.lockFreeOpenBucketStart.Load(),
		flushedValues:       s,
	}
}

// AddInt records v.
func (l *Local) AddInt(v int64) {
	n := l.bufferedCount
	if uint(n) < localBufferLen && l.bufferedBucketStart == l.burstBucketStart.Load() {
		l.buffer[n] = v
		l.bufferedCount = n + 1
		return
	}
	l.addSlow(v)
}

// addSlow is the path of AddInt for a full buffer, a new bucket, or a value outside a burst.
func (l *Local) addSlow(v int64) {
	h := l.flushedValues.handle
	if h.discards() {
		return
	}
	if l.closed {
		h.mu.Lock()
		_ = h.unlockAndRejectValuesWithError(errAddedAfterClose, 1) // the loss is recorded, and AddInt cannot return an error
		return
	}

	h.sender.prepareBucket()
	if l.bufferedCount == localBufferLen || l.bufferedBucketStart != h.sender.lockFreeOpenBucketStart.Load() {
		l.Flush()
	}
	l.buffer[l.bufferedCount] = v
	l.bufferedCount++
}

// AddInts flushes the buffer and records every value in vs directly in the Handle.
func (l *Local) AddInts(vs []int64) {
	l.Flush()
	l.flushedValues.handle.AddInts(vs)
}

// Flush passes the buffered values to the Handle, which sends them with its other values.
func (l *Local) Flush() {
	if l.closed {
		return
	}
	if l.bufferedCount > 0 {
		l.flushedValues.addValues(l.bufferedBucketStart, l.buffer[:l.bufferedCount])
		l.bufferedCount = 0
	}
	l.bufferedBucketStart = l.flushedValues.handle.sender.lockFreeOpenBucketStart.Load()
}

// Close flushes and closes the Local. Values added later are rejected. A second Close does nothing.
func (l *Local) Close() {
	if l.closed {
		return
	}
	l.Flush()
	// Pretend that the buffer is full. AddInt then takes its slow path, which rejects values after
	// Close.
	l.closed, l.bufferedCount = true, localBufferLen
	l.flushedValues.mu.Lock()
	l.flushedValues.closed = true
	l.flushedValues.mu.Unlock()
	l.flushedValues.handle.recorder.openBufferCount.Add(-1)
}

// addValues records vs in the bucket that begins at bucketStart. That bucket may already have
// ended, if the buffer was flushed late.
func (s *flushedLocalValues) addValues(bucketStart int64, vs []int64) {
	h := s.handle
	s.mu.Lock()
	if s.rejectErr == nil && bucketStart == h.sender.lockFreeOpenBucketStart.Load() {
		s.currentBucketValues.AddInts(vs)
		s.mu.Unlock()
		return
	}
	s.mu.Unlock()
	h.mu.Lock()
	if h.rejectErr != nil {
		_ = h.unlockAndRejectValues(uint64(len(vs))) // the loss is recorded, and AddInt cannot return an error
		return
	}
	h.openTimestampedBucket(presentKey(bucketStart)).recorder.AddInts(vs)
	h.mu.Unlock()
}

// drainFlushedValues removes the values that the handle's Local buffers have flushed, and returns
// them merged into s. The sketch s may be nil. Closed buffers are removed from the handle. The
// caller holds h.mu.
func (h *Handle) drainFlushedValues(s *sketch.Sketch) *sketch.Sketch {
	kept := h.flushedValues[:0]
	for _, x := range h.flushedValues {
		x.mu.Lock()
		switch {
		case x.currentBucketValues.Count() > 0:
			part := x.currentBucketValues.Drain()
			x.sketchReleased = false
			if s == nil {
				s = part
			} else {
				s.Merge(part)
			}
		case !x.sketchReleased:
			x.currentBucketValues, x.sketchReleased = sketch.Recorder{}, true
		}
		if !x.closed {
			kept = append(kept, x)
		}
		x.mu.Unlock()
	}
	clear(h.flushedValues[len(kept):])
	h.flushedValues = kept
	return s
}
