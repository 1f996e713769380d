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

// emitFunc receives the sketch of one series and bucket, and takes ownership of it.
type emitFunc func(metric window.Metric, node string, start int64, s *sketch.Sketch)

// delta is the encoded sketch of the values that one source recorded for one series and bucket
// between two drains. It is acknowledged, rejected or dropped as a whole.
type delta struct {
	account *account
	group   *flushGroup
	metric  window.Metric
	node    string
	start   int64 // start of the bucket, in Unix seconds
	width   int64 // width in seconds of a coarsened bucket; 0 for a normal bucket
	count   uint64
	data    []byte // the encoded sketch

	precision uint8
	sends     uint8 // number of batches that the delta has been put into

	// The remaining fields are used by the spool.
	id      uint64 // key in the spool; 0 until one is assigned
	created int64  // time of the drain, in Unix seconds
	stored  bool   // the spool file may hold it as a delta record
}

func (d *delta) size() int64 { return int64(len(d.data)) + deltaOverhead }

// wireSize estimates the size of the delta in a request, in bytes.
func (d *delta) wireSize() int64 { return int64(len(d.data)+len(d.metric)+len(d.node)) + 16 }

func (d *delta) asDropped() Dropped {
	return Dropped{Metric: string(d.metric), Node: d.node, Start: time.Unix(d.start, 0).UTC(), Values: d.count}
}

// deltaList collects and encodes the sketches of one drain, without holding sender.mu.
type deltaList struct {
	account   *account
	precision int // precision to encode at; 0 while the cluster's precision is unknown
	list      []*delta
	late      bool // the deltas belong to buckets that were already drained and may still be held
}

// newDeltaList returns an empty list that encodes at the cluster's precision. It acquires
// sender.mu.
func newDeltaList(a *account) *deltaList {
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
	l.list = append(l.list, &delta{
		account: l.account, metric: metric, node: node, start: start,
		count: count, data: data, precision: uint8(s.Precision()),
	})
}

// queue holds the data that is waiting to be sent, oldest first. It is guarded by sender.mu.
type queue struct {
	ready      []*delta
	replays    []*batch // numbered batches to resend, mostly from the spool; sent before ready
	bytes      int64    // memory of all unresolved deltas: held, ready and in flight
	batchLimit int64    // reduced size limit of a batch in bytes; 0 means maxBatchBytes
}

// enqueue adds drained deltas to their account, which holds them until its next flush. They are
// sent at once if they fill a batch or the backlog is large.
func (s *sender) enqueue(l *deltaList) {
	if len(l.list) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a := l.account
	e := a.currentGroup()
	now := time.Now().Unix()
	if l.late {
		defer a.mergeHeld(len(a.held))
	}
	for _, d := range l.list {
		d.group = e
		if d.count > sketch.MaxCount {
			s.recordLoss(a, RefusedError{Reason: ReasonRange, Field: "count", Sketches: 1,
				Message: fmt.Sprintf("%d values are too many for one sketch", d.count)}, d.asDropped())
			continue
		}
		e.pending++
		e.values += d.count
		s.stats.Values += d.count
		s.queue.bytes += d.size()
		d.created = now
		s.spoolDelta(d)
		a.held = append(a.held, d)
		a.heldBytes += d.size()
	}
	// Also check the total backlog, since many accounts that each hold little add up.
	if a.heldBytes >= maxBatchBytes || len(a.held) >= maxBatchEntries || s.queue.bytes > s.memoryLimit()/4 {
		a.releaseHeld()
	}
	s.enforceMemoryLimit()
	s.dispatch()
}

// awaitCapacity blocks while unresolved deltas use more than half of the memory limit. It gives up
// if no batch completes for backpressureTimeout.
func (s *sender) awaitCapacity() {
	idle := time.NewTimer(backpressureTimeout)
	defer idle.Stop()
	for {
		s.mu.Lock()
		wait, moved := s.queue.bytes > s.memoryLimit()/2 && !s.stalled, s.batchDone
		s.mu.Unlock()
		if !wait {
			return
		}
		select {
		case <-moved:
			idle.Reset(backpressureTimeout)
		case <-idle.C:
			s.mu.Lock()
			s.stalled = true
			s.mu.Unlock()
		case <-s.ctx.Done():
			return
		}
	}
}

// mergeHeld merges each held delta after the first n into the one among the first n that has the
// same series and bucket, if any. The caller holds sender.mu.
func (a *account) mergeHeld(n int) {
	type key struct {
		metric window.Metric
		node   string
		start  int64
	}
	if n >= len(a.held) {
		return // no delta was added, or all were released
	}
	at := make(map[key]*delta, n)
	for _, d := range a.held[:n] {
		at[key{d.metric, d.node, d.start}] = d
	}
	kept := a.held[:n]
	for _, d := range a.held[n:] {
		before := d.size()
		f := at[key{d.metric, d.node, d.start}]
		if f == nil {
			kept = append(kept, d)
			continue
		}
		grown := f.size()
		if !a.sender.mergeInto(f, d) {
			kept = append(kept, d)
			continue
		}
		a.heldBytes += f.size() - grown - before
	}
	clear(a.held[len(kept):])
	a.held = kept
}

// releaseHeld moves the account's held deltas to the send queue. The caller holds sender.mu.
func (a *account) releaseHeld() {
	a.sender.queue.ready = append(a.sender.queue.ready, a.held...)
	a.held, a.heldBytes = nil, 0
}

// resolveDelta stops tracking a delta that was acknowledged, rejected, dropped or merged into
// another. The caller holds sender.mu.
func (s *sender) resolveDelta(d *delta) {
	s.queue.bytes -= d.size()
	s.unspoolDelta(d)
	d.group.pending--
	d.group.values -= d.count
	d.group.closeIfDone()
}
