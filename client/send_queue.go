package client

import (
	"bytes"
	"fmt"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// deltaOverheadBytes is the memory of a delta apart from its encoded sketch. It includes the
// delta's entries in the send queue and in the maps of spoolWriter.
const deltaOverheadBytes = 160

// sketchConsumer receives the sketch of one series and bucket, and takes ownership of it. See presentKey for the key.
type sketchConsumer func(metric window.Metric, node string, key int64, s *sketch.Sketch)

// delta is an encoded sketch for one series and bucket, from one recorder or tracker. It is
// acknowledged, rejected or dropped as a whole.
//
// A backlog has hundreds of thousands of them, so the fields are arranged to fit the allocator's
// size class of 112 bytes.
type delta struct {
	*flushWaitGroup // set when the delta is queued; it also provides the sourceState

	metric        window.Metric
	node          string
	bucketStart   int64 // start of the bucket, in Unix seconds
	valueCount    uint64
	encodedSketch []byte

	widenedBucketSeconds int32 // bucket width if several buckets were merged to save memory; otherwise 0
	precision            uint8
	sendCount            uint8 // number of batches that have contained this delta
	dating               dating

	deltaSpoolState
}

func (d *delta) memoryBytes() int64 { return int64(len(d.encodedSketch)) + deltaOverheadBytes }

// wireBytes estimates the size of the delta in a request, in bytes.
func (d *delta) wireBytes() int64 { return int64(len(d.encodedSketch)+len(d.metric)+len(d.node)) + 16 }

func (d *delta) toDropReport() Dropped {
	return Dropped{Metric: string(d.metric), Node: d.node, Start: time.Unix(d.bucketStart, 0).UTC(), Values: d.valueCount}
}

// deltaList collects the sketches of one recorder or tracker and encodes them as deltas. This
// happens before the deltas are queued, so that sender.mu is not held while encoding.
type deltaList struct {
	sourceState *sourceState
	precision   int // precision to encode at; 0 while the cluster's precision is unknown
	deltas      []*delta
	// the values arrived after their bucket had ended; enqueue merges them into any unsent deltas
	// of that bucket
	hasLateValues bool
}

// newDeltaList returns an empty list that encodes at the cluster's precision. It acquires
// sender.mu.
func newDeltaList(a *sourceState) *deltaList {
	a.sender.mu.Lock()
	defer a.sender.mu.Unlock()
	return &deltaList{sourceState: a, precision: a.sender.clusterInfo.precision}
}

func (l *deltaList) addSketch(metric window.Metric, node string, key int64, s *sketch.Sketch) {
	count := s.Count()
	if count == 0 {
		return
	}
	if l.precision != 0 {
		s.Coarsen(l.precision)
	}

	start, dating := splitKey(key)
	l.deltas = append(l.deltas, &delta{
		metric: metric, node: node, bucketStart: start, dating: dating,
		valueCount: count, encodedSketch: encodeCompactly(s), precision: uint8(s.Precision()),
	})
}

// encodeBufferPool holds the buffers of encodeCompactly.
var encodeBufferPool = sync.Pool{New: func() any { return new([]byte) }}

// encodeCompactly returns the encoding of s without spare capacity. A slice that grew by appending can
// be twice as large as the length that counts against the memory limit.
func encodeCompactly(s *sketch.Sketch) []byte {
	buf := encodeBufferPool.Get().(*[]byte)
	defer encodeBufferPool.Put(buf)

	*buf, _ = s.AppendBinary((*buf)[:0]) // documented never to fail
	return bytes.Clone(*buf)
}

// sendQueue holds the data that is waiting to be sent, oldest first. It is guarded by sender.mu.
type sendQueue struct {
	readyDeltas []*delta
	// batches to send again under their original sequence numbers, mostly from the spool; they go
	// before readyDeltas
	batchesToResend []*batch
	// batches that wait for a former cluster, in batchesToResend or in flight
	setAsideBatches map[*batch]*setAsideState
	// batches that Close has interrupted; their deltas are back in readyDeltas
	interruptedBatches []*batch
	pendingBytes       int64 // memory of all unacknowledged deltas, whether waiting for a flush, queued or in flight
	// lowered batch size limit, set when a batch is rejected as too large; 0 means maxBatchBytes
	reducedMaxBatchBytes int64
	mergeScratch         [2]sketch.Sketch // reused by mergeDeltaInto
}

// enqueue accepts new deltas for sending. They normally wait for the next flush of their recorder
// or tracker. They are sent at once if there are enough for a full batch, or if the client's
// backlog is large.
func (s *sender) enqueue(l *deltaList) {
	if len(l.deltas) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a := l.sourceState
	e := a.currentFlushWaitGroup()
	reading := s.readClocks()
	step := reading.stepSince(s.nodeClock.steps.last)
	if l.hasLateValues {
		defer a.mergeDeltasAwaitingFlush(len(a.deltasAwaitingFlush))
	}
	for _, d := range l.deltas {
		if d.valueCount > sketch.MaxCount {
			s.recordLoss(a, RefusedError{Reason: ReasonRange, Field: "count", Sketches: 1,
				Message: fmt.Sprintf("%d values are too many for one sketch", d.valueCount)}, d.toDropReport())
			continue
		}
		s.trackDelta(d, e)
		s.stats.Values += d.valueCount
		d.createdUnix = uint32(reading.wall.Unix())
		s.dateNewDelta(d, step)
		s.spoolDelta(d)
		a.deltasAwaitingFlush = append(a.deltasAwaitingFlush, d)
		a.bytesAwaitingFlush += d.memoryBytes()
	}
	// The last condition covers many recorders whose backlogs are small, but large in total.
	if a.bytesAwaitingFlush >= maxBatchBytes || len(a.deltasAwaitingFlush) >= maxBatchEntries || s.queue.pendingBytes > s.memoryLimit()/4 {
		a.moveDeltasToSendQueue()
	}
	s.enforceMemoryLimit()
	s.startQueuedBatches()
}

// awaitMemoryCapacity blocks while unacknowledged deltas use more than half of the memory limit. It
// stops waiting if no batch makes progress for backpressureTimeout.
func (s *sender) awaitMemoryCapacity() {
	for s.ctx.Err() == nil {
		s.mu.Lock()
		wait, moved := s.queue.pendingBytes > s.memoryLimit()/2 && !s.backpressureTimedOut, s.batchDone
		s.mu.Unlock()
		if !wait {
			return
		}

		idle, cancel := s.clock.withLimit(s.ctx, backpressureTimeout)
		select {
		case <-moved:
		case <-idle.Done():
			s.mu.Lock()
			s.backpressureTimedOut = true
			s.mu.Unlock()
		}
		cancel()
	}
}

// mergeDeltasAwaitingFlush merges each delta in deltasAwaitingFlush[n:] into the delta in
// deltasAwaitingFlush[:n] with the same series and bucket, if there is one. The caller holds
// sender.mu.
func (src *sourceState) mergeDeltasAwaitingFlush(n int) {
	if n >= len(src.deltasAwaitingFlush) {
		return // nothing to merge: no delta was added, or the deltas have already moved to the send queue
	}
	at := make(map[mergeKey]*delta, n)
	for _, d := range src.deltasAwaitingFlush[:n] {
		at[src.sender.mergeKeyOf(d, bucketSeconds)] = d
	}
	kept := src.deltasAwaitingFlush[:n]
	for _, d := range src.deltasAwaitingFlush[n:] {
		before := d.memoryBytes()
		f := at[src.sender.mergeKeyOf(d, bucketSeconds)]
		if f == nil {
			kept = append(kept, d)
			continue
		}
		grown := f.memoryBytes()
		if !src.sender.mergeDeltaInto(f, d) {
			kept = append(kept, d)
			continue
		}
		src.bytesAwaitingFlush += f.memoryBytes() - grown - before
	}
	clear(src.deltasAwaitingFlush[len(kept):])
	src.deltasAwaitingFlush = kept
}

// moveDeltasToSendQueue moves all of deltasAwaitingFlush to the send queue. The caller holds
// sender.mu.
func (src *sourceState) moveDeltasToSendQueue() {
	src.sender.queue.readyDeltas = append(src.sender.queue.readyDeltas, src.deltasAwaitingFlush...)
	src.deltasAwaitingFlush, src.bytesAwaitingFlush = nil, 0
}

// trackDelta counts d as pending in g. The caller holds sender.mu.
func (s *sender) trackDelta(d *delta, g *flushWaitGroup) {
	d.flushWaitGroup = g
	g.pendingDeltaCount++
	g.pendingValueCount += d.valueCount
	s.queue.pendingBytes += d.memoryBytes()
}

// untrackDelta undoes trackDelta. The caller holds sender.mu.
func (s *sender) untrackDelta(d *delta) {
	s.queue.pendingBytes -= d.memoryBytes()
	d.flushWaitGroup.pendingDeltaCount--
	d.flushWaitGroup.pendingValueCount -= d.valueCount
	d.flushWaitGroup.closeIfDone()
}

// releaseDelta stops tracking a delta that was acknowledged, rejected, dropped or merged into
// another delta. The caller holds sender.mu.
func (s *sender) releaseDelta(d *delta) {
	s.unspoolDelta(d)
	if s.spool != nil {
		delete(s.spool.partsOfMerged, d)
		delete(s.spool.shiftSeconds, d)
	}
	delete(s.nodeClock.skippedSteps, d)
	s.untrackDelta(d)
}
