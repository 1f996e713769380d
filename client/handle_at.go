package client

import (
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxOwnBuckets bounds the explicit buckets (AddIntAt) that one handle holds
// open. Past it they are encoded and queued: a larger bound makes fewer and
// fuller sketches of values that come in no order, and costs memory.
const maxOwnBuckets = 256

// ownBucketBytes is how much of Options.MaxPendingBytes there has to be for each
// explicit bucket that all handles of a client hold open together. It is what one with
// hundreds of values takes (BenchmarkIdleMemory), and six times what its sketch does: so
// all that is open fits beside what awaitRoom leaves.
const ownBucketBytes = 12 << 10

// AddIntAt counts v in the bucket that holds t. What is too old or too new for
// the cluster is refused there, and reported by Flush and Err; the zero
// time.Time is refused by any.
//
// Whoever loads much at once is held back to the pace of the cluster: when half of
// Options.MaxPendingBytes is taken, AddIntAt may wait until there is room, or
// nothing was acknowledged for 10 s. The same holds for the other methods that
// take a time.
func (h *Handle) AddIntAt(t time.Time, v int64) {
	if b, err := h.bucket(t, 1); err == nil {
		b.counts.AddInt(v)
		h.unlockAndWait()
	}
}

// AddIntNAt counts v n times in the bucket that holds t, as for a sampled value
// that comes late; n = 0 does nothing.
func (h *Handle) AddIntNAt(t time.Time, v int64, n uint64) {
	if n == 0 {
		return
	}
	if b, err := h.bucket(t, n); err == nil {
		b.counts.AddIntN(v, n)
		h.unlockAndWait()
	}
}

// AddAt counts f in the bucket that holds t.
func (h *Handle) AddAt(t time.Time, f float64) error { return h.AddNAt(t, f, 1) }

// AddNAt counts f n times in the bucket that holds t; n = 0 does nothing.
func (h *Handle) AddNAt(t time.Time, f float64, n uint64) error {
	if n == 0 {
		return nil
	}
	// Refused before a bucket is opened for it.
	if _, err := sketch.Float(f); err != nil {
		h.mu.Lock()
		_ = h.lostAs(notFinite(f), n) // booked; the sentinel is returned
		return err
	}
	b, err := h.bucket(t, n)
	if err != nil {
		return err
	}
	err = b.counts.AddN(f, n)
	h.unlockAndWait()
	return err
}

// AddSketchAt counts every value that s holds in the bucket that holds t, as if each had
// been added with AddAt: for what was sketched elsewhere, such as by a gateway or from
// the bins of a histogram (sketch.Exponential, sketch.Explicit). AddSketchAt does not
// change s and does not keep it.
//
// What was measured more coarsely than the cluster stores, as s.Cap tells, is counted as
// it is. Unless s is layered, other values of this handle in the same bucket get its scale
// too; see sketch.Sketch.Separate. A layered sketch waits until all members are upgraded.
//
// Where a bucket would hold more than sketch.MaxCount values, s is refused as a whole; so
// it is where t is the zero time.Time or out of range. The *RefusedError that is returned is
// in Flush and Err, too.
func (h *Handle) AddSketchAt(t time.Time, s *sketch.Sketch) error {
	n := s.Count()
	if n == 0 {
		return nil
	}
	b, err := h.bucket(t, n)
	if err != nil {
		return err
	}
	b.merge(s)
	h.unlockAndWait()
	return nil
}

// unlockAndWait releases the lock, and waits for room if explicit buckets were
// queued.
func (h *Handle) unlockAndWait() {
	spilled := h.spilled
	h.spilled = false
	h.mu.Unlock()
	if spilled {
		h.recorder.client.awaitRoom()
	}
}

// bucket returns the bucket that holds t, with the lock held. When values are refused
// it books n of them as lost and returns why, without it.
func (h *Handle) bucket(t time.Time, n uint64) (*explicitBucket, error) {
	start := bucketOf(t)
	h.mu.Lock()
	b, before := h.own.find(start), uint64(0)
	if b != nil {
		before = b.count()
	}
	switch {
	case h.refuse != nil:
		return nil, h.lost(n)
	case tooMany(n, before):
		return nil, h.lostAs(overfull(n), n)
	case b != nil:
		return b, nil
	case t.IsZero():
		return nil, h.lostAs(&RefusedError{Reason: ReasonRange, Field: "time", Message: "the zero time.Time is when nothing was measured"}, n)
	case start < window.MinTime || start >= window.MaxTime:
		return nil, h.lostAs(&RefusedError{Reason: ReasonRange, Field: "time", Message: fmt.Sprintf("%v is out of range", t)}, n)
	}
	return h.explicit(start), nil
}

// explicit returns the bucket that begins at start. The lock is held.
func (h *Handle) explicit(start int64) *explicitBucket {
	if b := h.own.find(start); b != nil {
		return b
	}
	c := h.recorder.client
	full := len(h.own.spare) == 0 && c.ownBuckets.Load()*ownBucketBytes >= c.options.MaxPendingBytes
	if len(h.own.buckets) >= maxOwnBuckets || len(h.own.buckets) > 0 && full {
		h.spill()
	}
	if len(h.own.spare) == 0 {
		c.ownBuckets.Add(1)
	}
	return h.own.add(start)
}

// spill queues the explicit buckets. The lock is held.
func (h *Handle) spill() {
	out := newDeltas(&h.recorder.account)
	h.own.drain(func(start int64, s *sketch.Sketch) { out.emit(h.metric, h.recorder.node, start, s) })
	h.spilled = true
	h.recorder.client.enqueue(out)
}

// takeOwn returns the explicit buckets, and begins with none. The lock is held.
func (h *Handle) takeOwn() history {
	own := h.own
	h.own = history{}
	h.recorder.client.ownBuckets.Add(-int64(len(own.buckets) + len(own.spare)))
	return own
}
