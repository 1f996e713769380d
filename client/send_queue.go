package client

import (
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// deltaOverhead is the memory of a delta in bytes, apart from its encoded sketch. It includes the
// delta's entries in the queue and in the spooler's maps.
const deltaOverhead = 160

// sketchConsumer receives the sketch of one series and bucket, and takes ownership of it.
type sketchConsumer func(metric window.Metric, node string, start int64, s *sketch.Sketch)

// delta is the encoded sketch of the values that one source recorded for one series and bucket
// between two drains. It is acknowledged, rejected or dropped as a whole.
type delta struct {
	account            *sourceState
	group              *flushGroup
	metric             window.Metric
	node               string
	bucketStart        int64 // start of the bucket, in Unix seconds
	coarseWidthSeconds int64 // width in seconds of a coarsened bucket; 0 for a normal bucket
	valueCount         uint64
	encodedSketch      []byte // the encoded sketch

	precision uint8
	sendCount uint8 // number of batches that the delta has been put into

	// The remaining fields are used by the spool.
	id           uint64 // key in the spool; 0 until one is assigned
	createdUnix  int64  // time of the drain, in Unix seconds
	mayBeInSpool bool   // the spool file may hold it as a delta record
}

func (d *delta) size() int64 { return int64(len(d.encodedSketch)) + deltaOverhead }

// wireSize estimates the size of the delta in a request, in bytes.
func (d *delta) wireSize() int64 { return int64(len(d.encodedSketch)+len(d.metric)+len(d.node)) + 16 }

func (d *delta) toDropReport() Dropped {
	return Dropped{Metric: string(d.metric), Node: d.node, Start: time.Unix(d.bucketStart, 0).UTC(), Values: d.valueCount}
}

// deltaList collects and encodes the sketches of one drain, without holding sender.mu.
type deltaList struct {
	account           *sourceState
	precision         int // precision to encode at; 0 while the cluster's precision is unknown
	deltas            []*delta
	forDrainedBuckets bool // the deltas belong to buckets that were already drained and may still be held
}

// newDeltaList returns an empty list that encodes at the cluster's precision. It acquires
// sender.mu.
func newDeltaList(a *sourceState) *deltaList {
	a.sender.mu.Lock()
	defer a.sender.mu.Unlock()
	return &deltaList{account: a, precision: a.sender.cluster.precision}
}

func (l *deltaList) emit(metric window.Metric, node string, start int64, s *sketch.Sketch) {
	count := s.Count()
	if count == 0 {
		return
	}
	if l.precision != 0 {
		s.Coarsen(l.precision)
	}
	// AppendBinary is documented never to fail.
	data, _ := s.AppendBinary(nil)
	l.deltas = append(l.deltas, &delta{
		account: l.account, metric: metric, node: node, bucketStart: start,
		valueCount: count, encodedSketch: data, precision: uint8(s.Precision()),
	})
}

// sendQueue holds the data that is waiting to be sent, oldest first. It is guarded by sender.mu.
type sendQueue struct {
	readyDeltas     []*delta
	batchesToResend []*batch // numbered batches to resend, mostly from the spool; sent before ready
	pendingBytes    int64    // memory of all unresolved deltas: held, ready and in flight
	maxBatchBytes   int64    // reduced size limit of a batch in bytes; 0 means maxBatchBytes
}

// enqueue adds drained deltas to their account, which holds them until its next flush. They are
// sent at once if they fill a batch or the backlog is large.
func (s *sender) enqueue(l *deltaList) {
	if len(l.deltas) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a := l.account
	e := a.currentFlushGroup()
	now := time.Now().Unix()
	if l.forDrainedBuckets {
		defer a.mergeDeltasAwaitingFlush(len(a.deltasAwaitingFlush))
	}
	for _, d := range l.deltas {
		d.group = e
		if d.valueCount > sketch.MaxCount {
			s.recordLoss(a, RefusedError{Reason: ReasonRange, Field: "count", Sketches: 1,
				Message: fmt.Sprintf("%d values are too many for one sketch", d.valueCount)}, d.toDropReport())
			continue
		}
		e.pendingDeltaCount++
		e.pendingValueCount += d.valueCount
		s.stats.Values += d.valueCount
		s.queue.pendingBytes += d.size()
		d.createdUnix = now
		s.spoolDelta(d)
		a.deltasAwaitingFlush = append(a.deltasAwaitingFlush, d)
		a.bytesAwaitingFlush += d.size()
	}
	// Also check the total backlog, since many accounts that each hold little add up.
	if a.bytesAwaitingFlush >= maxBatchBytes || len(a.deltasAwaitingFlush) >= maxBatchEntries || s.queue.pendingBytes > s.memoryLimit()/4 {
		a.queueDeltasAwaitingFlush()
	}
	s.enforceMemoryLimit()
	s.startQueuedBatches()
}

// awaitMemoryCapacity blocks while unresolved deltas use more than half of the memory limit. It gives up
// if no batch completes for backpressureTimeout.
func (s *sender) awaitMemoryCapacity() {
	idle := time.NewTimer(backpressureTimeout)
	defer idle.Stop()
	for {
		s.mu.Lock()
		wait, moved := s.queue.pendingBytes > s.memoryLimit()/2 && !s.backpressureTimedOut, s.batchDone
		s.mu.Unlock()
		if !wait {
			return
		}
		select {
		case <-moved:
			idle.Reset(backpressureTimeout)
		case <-idle.C:
			s.mu.Lock()
			s.backpressureTimedOut = true
			s.mu.Unlock()
		case <-s.ctx.Done():
			return
		}
	}
}

// mergeDeltasAwaitingFlush merges each held delta after the first n into the one among the first n that has the
// same series and bucket, if any. The caller holds sender.mu.
func (a *sourceState) mergeDeltasAwaitingFlush(n int) {
	type key struct {
		metric window.Metric
		node   string
		start  int64
	}
	if n >= len(a.deltasAwaitingFlush) {
		return // no delta was added, or all were released
	}
	at := make(map[key]*delta, n)
	for _, d := range a.deltasAwaitingFlush[:n] {
		at[key{d.metric, d.node, d.bucketStart}] = d
	}
	kept := a.deltasAwaitingFlush[:n]
	for _, d := range a.deltasAwaitingFlush[n:] {
		before := d.size()
		f := at[key{d.metric, d.node, d.bucketStart}]
		if f == nil {
			kept = append(kept, d)
			continue
		}
		grown := f.size()
		if !a.sender.mergeDeltaInto(f, d) {
			kept = append(kept, d)
			continue
		}
		a.bytesAwaitingFlush += f.size() - grown - before
	}
	clear(a.deltasAwaitingFlush[len(kept):])
	a.deltasAwaitingFlush = kept
}

// queueDeltasAwaitingFlush moves the account's held deltas to the send queue. The caller holds sender.mu.
func (a *sourceState) queueDeltasAwaitingFlush() {
	a.sender.queue.readyDeltas = append(a.sender.queue.readyDeltas, a.deltasAwaitingFlush...)
	a.deltasAwaitingFlush, a.bytesAwaitingFlush = nil, 0
}

// releaseDelta stops tracking a delta that was acknowledged, rejected, dropped or merged into
// another. The caller holds sender.mu.
func (s *sender) releaseDelta(d *delta) {
	s.queue.pendingBytes -= d.size()
	s.unspoolDelta(d)
	d.group.pendingDeltaCount--
	d.group.pendingValueCount -= d.valueCount
	d.group.closeIfDone()
}
