package client

import (
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// localBufferLen is the number of values that a Local buffers. A larger buffer costs 8 bytes per
// value and gains little, since flushing already costs only 0.1 ns per value.
const localBufferLen = 128

// Local is a buffer in front of a Handle for use by one goroutine. It needs no lock and only one
// atomic load per value, so it is faster than Handle.AddInt at any number of goroutines. It is NOT
// safe for concurrent use: each goroutine gets its own from Handle.Local, and must close it.
//
// A Local buffers up to 128 values. It passes them to the Handle when the buffer is full, when the
// first value of a new bucket is added, and on Flush or Close. A goroutine that is about to pause
// should call Flush: buffered values are not sent, Recorder.Flush and Recorder.Close do not wait
// for them, and they are lost if the process exits. They are always recorded in their original
// bucket, however late they are flushed.
type Local struct {
	clientBucketStart   *atomic.Int64 // points to the start time of the client's current bucket
	bufferedBucketStart int64         // start of the bucket that the buffered values belong to
	bufferedCount       int
	buffer              [localBufferLen]int64
	sink                *localSink
	closed              bool

	_ [64]byte // padding against false sharing between Locals
}

// localSink holds the values that one Local has flushed, until they are queued for sending with the
// other values of its Handle. It has its own lock, so that Locals do not contend with each other.
type localSink struct {
	handle *Handle

	mu             sync.Mutex // guards the fields below; acquired after Handle.mu
	currentBucket  sketch.Recorder
	memoryReleased bool
	rejectErr      *RefusedError
	closed         bool // the Local is closed, so no more values will arrive
}

// Local returns a new Local for the calling goroutine. The goroutine must close it; until then it
// takes as much memory as a Handle.
func (h *Handle) Local() *Local {
	h.recorder.openLocalCount.Add(1)
	open := &h.recorder.sender.openBucketStartAtomic
	s := &localSink{handle: h}
	h.mu.Lock()
	defer h.mu.Unlock()
	s.rejectErr = h.rejectErr
	h.localSinks = append(h.localSinks, s)
	return &Local{clientBucketStart: open, bufferedBucketStart: open.Load(), sink: s}
}

// AddInt records v.
func (l *Local) AddInt(v int64) {
	n := l.bufferedCount
	if uint(n) < localBufferLen && l.bufferedBucketStart == l.clientBucketStart.Load() {
		l.buffer[n] = v
		l.bufferedCount = n + 1
		return
	}
	l.flushAndAdd(v)
}

// flushAndAdd is the slow path of AddInt. It flushes the buffer and then buffers v.
func (l *Local) flushAndAdd(v int64) {
	l.Flush()
	if l.closed {
		h := l.sink.handle
		h.mu.Lock()
		_ = h.unlockAndRejectWith(errAddedAfterClose, 1) // the loss is recorded, and AddInt cannot return an error
		return
	}
	l.buffer[0], l.bufferedCount = v, 1
}

// AddInts flushes the buffer and records every value in vs directly in the Handle.
func (l *Local) AddInts(vs []int64) {
	l.Flush()
	l.sink.handle.AddInts(vs)
}

// Flush passes the buffered values to the Handle, which sends them with its other values.
func (l *Local) Flush() {
	if l.closed {
		return
	}
	if l.bufferedCount > 0 {
		l.sink.addValues(l.bufferedBucketStart, l.buffer[:l.bufferedCount])
		l.bufferedCount = 0
	}
	l.bufferedBucketStart = l.clientBucketStart.Load()
}

// Close flushes and closes the Local. Values added later are rejected. A second Close does nothing.
func (l *Local) Close() {
	if l.closed {
		return
	}
	l.Flush()
	l.closed, l.bufferedCount = true, localBufferLen // a full buffer makes AddInt call flushAndAdd, which rejects the value
	l.sink.mu.Lock()
	l.sink.closed = true
	l.sink.mu.Unlock()
	l.sink.handle.recorder.openLocalCount.Add(-1)
}

// addValues records vs in the given bucket, which is either the current bucket or one that ended
// before the Local was flushed.
func (s *localSink) addValues(bucket int64, vs []int64) {
	h := s.handle
	s.mu.Lock()
	if s.rejectErr == nil && bucket == h.recorder.sender.openBucketStartAtomic.Load() {
		s.currentBucket.AddInts(vs)
		s.mu.Unlock()
		return
	}
	s.mu.Unlock()
	h.mu.Lock()
	if h.rejectErr != nil {
		_ = h.unlockAndReject(uint64(len(vs))) // the loss is recorded, and AddInt cannot return an error
		return
	}
	h.openTimestampedBucket(bucket).recorder.AddInts(vs)
	h.mu.Unlock()
}

// drainLocalSinks merges the values flushed by Locals into s, which may be nil, and returns the
// result. It removes the sinks of closed Locals. The caller holds h.mu.
func (h *Handle) drainLocalSinks(s *sketch.Sketch) *sketch.Sketch {
	kept := h.localSinks[:0]
	for _, x := range h.localSinks {
		x.mu.Lock()
		switch {
		case x.currentBucket.Count() > 0:
			part := x.currentBucket.Drain()
			x.memoryReleased = false
			if s == nil {
				s = part
			} else {
				s.Merge(part)
			}
		case !x.memoryReleased:
			x.currentBucket, x.memoryReleased = sketch.Recorder{}, true
		}
		if !x.closed {
			kept = append(kept, x)
		}
		x.mu.Unlock()
	}
	clear(h.localSinks[len(kept):])
	h.localSinks = kept
	return s
}
