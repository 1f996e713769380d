package client

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/window"
)

// spoolCommit describes one commit: the records to write and remove, and the deltas and batches
// that they belong to.
type spoolCommit struct {
	rewrite bool // replace the whole file instead of updating it
	put     []record.Record
	remove  [][]byte

	deltas, newDeltas []*delta // all deltas to write, and the subset not yet in the file
	batches           []*batch
	removedDeltas     []*delta
	removedBatches    []*batch
}

func (j *spoolCommit) isEmpty() bool { return !j.rewrite && len(j.put) == 0 && len(j.remove) == 0 }

// beginCommit collects the changes since the last commit. It marks the records to write as stored
// right away, because even a failed commit may have reached the file. The caller holds sender.mu.
func (s *spooler) beginCommit() *spoolCommit {
	j := &spoolCommit{rewrite: s.commitErr != nil}
	deltas, batches := s.dirtyDeltas, s.dirtyBatches
	if j.rewrite {
		for d := range s.deltas {
			deltas[d] = struct{}{}
		}
		for b := range s.batches {
			batches[b] = struct{}{}
		}
	}
	for d := range deltas {
		if _, ok := s.deltas[d]; ok {
			j.deltas = append(j.deltas, d)
			j.put = append(j.put, d.toRecord())
			if !d.stored {
				j.newDeltas = append(j.newDeltas, d)
			}
			d.stored = true
		} else if d.stored {
			j.removedDeltas = append(j.removedDeltas, d)
			j.remove = append(j.remove, (&record.Delta{ID: d.id}).Key())
		}
	}
	for b := range batches {
		if _, ok := s.batches[b]; ok {
			j.batches = append(j.batches, b)
			j.put = append(j.put, b.toRecord())
			b.stored = true
		} else if b.stored {
			j.removedBatches = append(j.removedBatches, b)
			j.remove = append(j.remove, (&record.Batch{Producer: b.producer.id, Seq: b.seq}).Key())
		}
	}
	clear(s.dirtyDeltas)
	clear(s.dirtyBatches)
	return j
}

// finishCommit records the result of a commit and wakes the goroutines that wait for it. The caller
// holds sender.mu.
func (s *spooler) finishCommit(j *spoolCommit, swapped bool, err error) {
	if err != nil {
		s.commitErr = err
		s.retryDelay = min(max(spoolRetryMin, 2*s.retryDelay), spoolRetryMax)
		if !swapped {
			for _, d := range j.newDeltas {
				d.stored = false // the old file is unchanged, so it cannot hold d
			}
		}
	} else {
		s.commitErr, s.retryDelay = nil, 0
		for _, d := range j.removedDeltas {
			d.stored = false
		}
		for _, b := range j.removedBatches {
			b.stored = false
		}
		for _, b := range j.batches {
			if _, again := s.dirtyBatches[b]; !again {
				b.upToDate = true
			}
		}
	}
	close(s.commitDone)
	s.commitDone = make(chan struct{})
}

func (d *delta) toRecord() *record.Delta {
	return &record.Delta{ID: d.id, Created: d.created, Entry: record.Entry{
		Metric: string(d.metric), Node: d.node, Start: d.start, Width: d.width, Sketch: d.data,
	}}
}

func (b *batch) toRecord() *record.Batch {
	return &record.Batch{
		Producer: b.producer.id, Seq: b.seq, SeenMs: b.seenMs, ClusterID: b.cluster.id,
		Created: b.created, Void: b.void, Entries: b.entries,
	}
}

// recoverSpool queues the records that an earlier process left in the spool, and reports corrupt
// ones as lost. The caller holds sender.mu.
func (s *sender) recoverSpool(found record.Found) {
	for _, err := range found.Damage {
		s.log.Error("spool is corrupt, keeping the readable records", "error", err)
		s.recordLoss(&s.recovered, RefusedError{Reason: ReasonDamaged, Field: "spool", Message: err.Error()}, Dropped{})
	}
	sp, values := s.spool, uint64(0)
	for _, r := range found.Records {
		switch r := r.(type) {
		case *record.Delta:
			d := s.recoverDelta(r.Entry, r.Created)
			d.id, d.stored = r.ID, true
			sp.nextID = max(sp.nextID, r.ID+1)
			sp.deltas[d] = struct{}{}
			s.queue.ready = append(s.queue.ready, d)
			values += d.count
		case *record.Batch:
			b := &batch{
				producer: &producer{id: r.Producer, next: math.MaxUint64, resolved: make(map[uint64]struct{})},
				seq:      r.Seq, seenMs: r.SeenMs, created: r.Created, void: r.Void, maybeIngested: true,
				cluster: clusterInfo{id: r.ClusterID}, entries: r.Entries, stored: true, upToDate: true,
			}
			for _, e := range r.Entries {
				d := s.recoverDelta(e, r.Created)
				d.sends = 1
				b.deltas = append(b.deltas, d)
				values += d.count
			}
			sp.batches[b] = struct{}{}
			s.queue.replays = append(s.queue.replays, b)
		}
	}
	if values > 0 {
		s.stats.Recovered += values
		s.log.Info("spool holds values of an earlier process", "dir", sp.dir, "values", values,
			"batches", len(s.queue.replays), "sketches", len(s.queue.ready))
	}
}

func (s *sender) recoverDelta(e record.Entry, created int64) *delta {
	a := &s.recovered
	d := &delta{
		account: a, group: a.currentGroup(), metric: window.Metric(e.Metric), node: e.Node, start: e.Start, width: e.Width,
		count: e.Count, data: e.Sketch, precision: uint8(e.Precision), created: created,
	}
	d.group.pending++
	d.group.values += d.count
	s.queue.bytes += d.size()
	return d
}

// recoveredSource is the source of the deltas recovered from the spool. It never has new values.
type recoveredSource struct{}

func (recoveredSource) drain(int64, emitFunc) {}
func (recoveredSource) rejectNewValues()      {}
func (recoveredSource) addUndrained(*Stats)   {}

// expireSpooled drops queued data that is older than Options.SpoolAge. It skips batches in flight,
// which are few. The caller holds sender.mu.
func (s *sender) expireSpooled(now time.Time) {
	if s.spool == nil || s.options.SpoolAge < 0 {
		return
	}
	age := cmp.Or(s.options.SpoolAge, defaultSpoolAge)
	oldest := now.Add(-age).Unix()
	drop := func(d *delta, message string) {
		s.resolveDelta(d)
		s.recordLoss(d.account, RefusedError{Reason: ReasonAge, Sketches: 1, Message: message, Limit: fmt.Sprint(age)}, d.asDropped())
	}
	ready := s.queue.ready[:0]
	for _, d := range s.queue.ready {
		// an unsent delta cannot be a duplicate, so by default it never expires
		if d.created >= oldest || s.options.SpoolAge == 0 {
			ready = append(ready, d)
			continue
		}
		drop(d, "in the spool for too long")
	}
	clear(s.queue.ready[len(ready):])
	s.queue.ready = ready
	replays := s.queue.replays[:0]
	for _, b := range s.queue.replays {
		if b.created >= oldest {
			replays = append(replays, b)
			continue
		}
		s.unspoolBatch(b)
		for _, d := range b.deltas {
			drop(d, "in the spool for too long, after it was sent without a response: may have been counted")
		}
	}
	clear(s.queue.replays[len(replays):])
	s.queue.replays = replays
}
