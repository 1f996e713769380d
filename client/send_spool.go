package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// spoolIdleInterval is the longest time that a finished batch stays in an otherwise idle spool.
	// A smaller value causes more commits. With a larger one, more batches are resent after a
	// crash, and the cluster deduplicates them.
	spoolIdleInterval = time.Second

	// The delay before retrying a failed spool write doubles from spoolRetryMin to spoolRetryMax.
	spoolRetryMin = time.Second
	spoolRetryMax = 30 * time.Second
)

// spoolWriter keeps a copy of the unacknowledged deltas and batches in the spool file.
//
// A delta is stored from its creation until it is put into a batch, dropped or merged. A batch is
// stored before it is first sent, and removed once it is acknowledged or rejected.
//
// One atomic commit replaces deltas with their batch, so after a crash the spool holds each value
// once. A recovered delta was never sent. A recovered batch is resent under its original producer
// ID and sequence number.
//
// All spooled data is also in memory. After a write error, a new file is written from memory.
type spoolWriter struct {
	dir            string
	store          record.Store
	commitRequests chan struct{}

	commitMu sync.Mutex // held during a commit

	// sender.mu guards nextDeltaID and all fields below it.
	nextDeltaID uint64
	// deltas that the spool stores on their own, because they are not yet in a batch
	deltasToStore  map[*delta]struct{}
	batchesToStore map[*batch]struct{}
	dirtyDeltas    map[*delta]struct{} // deltas added, changed or removed since the last commit
	dirtyBatches   map[*batch]struct{}
	commitDone     chan struct{} // closed and replaced after each commit attempt
	commitErr      error         // error of the last commit; nil if it succeeded
	retryDelay     time.Duration
}

// deltaSpoolState holds the fields of a delta that are needed only if the client has a spool.
type deltaSpoolState struct {
	spoolID      uint64 // key in the spool; 0 until one is assigned
	mayBeInSpool bool   // the spool file may hold a separate record for this delta
}

// openSpool opens the spool in dir and queues the data that an earlier process left there.
func (s *sender) openSpool(dir string) error {
	s.spoolOpenMu.Lock()
	defer s.spoolOpenMu.Unlock()
	s.mu.Lock()
	sp, closed := s.spool, s.closed
	s.mu.Unlock()
	switch {
	case closed:
		return ErrClosed
	case sp != nil && sp.dir == dir:
		return nil
	case sp != nil:
		return fmt.Errorf("client: spool %s is already open, cannot also open %s: a client has one spool", sp.dir, dir)
	}
	store, found, err := record.Open(dir)
	if err != nil {
		return err
	}
	sp = &spoolWriter{
		dir: dir, store: store, commitRequests: make(chan struct{}, 1), nextDeltaID: 1, commitDone: make(chan struct{}),
		deltasToStore: make(map[*delta]struct{}), batchesToStore: make(map[*batch]struct{}),
		dirtyDeltas: make(map[*delta]struct{}), dirtyBatches: make(map[*batch]struct{}),
	}
	if len(found.Records) > 0 || len(found.Corruption) > 0 {
		s.registerSource(&s.recoveredSource)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return errors.Join(ErrClosed, store.Close())
	}
	s.spool = sp
	s.recoverSpool(found)
	for d := range s.unbatchedDeltas() {
		s.spoolDelta(d)
	}
	s.wg.Go(s.runSpool)
	s.dropExpiredSpoolData(time.Now())
	s.enforceMemoryLimit()
	s.startQueuedBatches()
	return nil
}

// unbatchedDeltas yields all deltas that are not yet in a batch. The caller holds sender.mu.
func (s *sender) unbatchedDeltas() func(yield func(*delta) bool) {
	return func(yield func(*delta) bool) {
		for _, d := range s.queue.readyDeltas {
			if !yield(d) {
				return
			}
		}
		for a := range s.sources {
			for _, d := range a.deltasAwaitingFlush {
				if !yield(d) {
					return
				}
			}
		}
	}
}

// spoolDelta marks d to be written to the spool by the next commit. The caller holds sender.mu.
func (s *sender) spoolDelta(d *delta) {
	sp := s.spool
	if sp == nil {
		return
	}
	if d.spoolID == 0 {
		d.spoolID = sp.nextDeltaID
		sp.nextDeltaID++
	}
	sp.deltasToStore[d] = struct{}{}
	sp.dirtyDeltas[d] = struct{}{}
	sp.requestCommit()
}

// unspoolDelta schedules the removal of d from the spool. The caller holds sender.mu.
func (s *sender) unspoolDelta(d *delta) {
	if sp := s.spool; sp != nil {
		delete(sp.deltasToStore, d)
		sp.dirtyDeltas[d] = struct{}{}
	}
}

// spoolBatch schedules b to replace its deltas in the spool. The caller holds sender.mu.
func (s *sender) spoolBatch(b *batch) {
	sp := s.spool
	if sp == nil {
		return
	}
	for _, d := range b.deltas {
		s.unspoolDelta(d)
	}
	b.isCurrentInSpool = false
	sp.batchesToStore[b] = struct{}{}
	sp.dirtyBatches[b] = struct{}{}
	sp.requestCommit()
}

// unspoolBatch schedules the removal of b from the spool. The caller holds sender.mu.
func (s *sender) unspoolBatch(b *batch) {
	if sp := s.spool; sp != nil {
		delete(sp.batchesToStore, b)
		sp.dirtyBatches[b] = struct{}{}
	}
}

func (w *spoolWriter) requestCommit() {
	select {
	case w.commitRequests <- struct{}{}:
	default:
	}
}

// awaitBatchSpooled blocks until the spool has committed b, or until b may be sent without that. It
// returns false if the client is closed first.
func (s *sender) awaitBatchSpooled(b *batch) bool {
	for {
		s.mu.Lock()
		sp := s.spool
		if sp == nil || b.isCurrentInSpool || sp.commitErr != nil && s.requeueSpooledDeltas(b) {
			s.mu.Unlock()
			return true
		}
		if _, ok := sp.batchesToStore[b]; !ok { // the batch was built before the spool was opened
			s.mu.Unlock()
			return true
		}
		tried := sp.commitDone
		s.mu.Unlock()
		select {
		case <-tried:
		case <-s.ctx.Done():
			return false
		}
	}
}

// requeueSpooledDeltas makes b safe to send while the spool is unwritable, and reports whether it
// succeeded. Deltas that may be in the spool file go back to the queue, because a restart would
// send them again. The remaining deltas are only in memory, so a crash cannot duplicate them. The
// caller holds sender.mu.
func (s *sender) requeueSpooledDeltas(b *batch) bool {
	if b.wasRejected {
		// The spool must record the rejection before an empty batch reuses the sequence number.
		return false
	}
	var rest []*delta
	var entries []record.Entry
	var kept []*delta
	for i, d := range b.deltas {
		if d.mayBeInSpool {
			kept = append(kept, d)
			continue
		}
		rest, entries = append(rest, d), append(entries, b.encodedDeltas[i])
	}
	b.deltas, b.encodedDeltas = rest, entries
	s.unspoolBatch(b)
	for _, d := range kept {
		s.spoolDelta(d)
	}
	s.queue.readyDeltas = append(kept, s.queue.readyDeltas...)
	return true
}

// runSpool is the goroutine that commits changes to the spool.
func (s *sender) runSpool() {
	sp := s.spool
	timer := time.NewTimer(spoolIdleInterval)
	defer timer.Stop()
	for {
		wake := sp.commitRequests
		wait := spoolIdleInterval
		s.mu.Lock()
		if sp.commitErr != nil {
			// after a write error, wait for the retry delay even if new sketches request a commit
			wake, wait = nil, sp.retryDelay
		}
		s.mu.Unlock()
		timer.Reset(wait)
		select {
		case <-s.ctx.Done():
			return // Close makes the final commit
		case <-wake:
		case <-timer.C:
		}
		_ = s.commitSpool() // commitSpool logs its error, and the next iteration retries
	}
}

// commitSpool writes the pending changes to the spool file. Concurrent calls are serialised.
func (s *sender) commitSpool() error {
	sp := s.spool
	sp.commitMu.Lock()
	defer sp.commitMu.Unlock()
	s.mu.Lock()
	commit := sp.beginCommit()
	s.mu.Unlock()
	if commit.isEmpty() {
		return nil
	}
	var err error
	swapped := true
	if commit.rewriteFile {
		swapped, err = sp.store.Rewrite(commit.recordsToPut)
	} else {
		err = sp.store.Commit(commit.recordsToPut, commit.keysToRemove)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	was := sp.commitErr
	sp.finishCommit(commit, swapped, err)
	switch {
	case err != nil && was == nil:
		s.log.Error("spool cannot be written, new values are in memory only", "dir", sp.dir, "error", err)
	case err == nil && was != nil:
		s.log.Info("spool is writable again", "dir", sp.dir)
		s.startQueuedBatches()
	}
	return err
}

// closeSpool makes a final commit and closes the file. It reports whether the file holds all unsent
// data.
func (s *sender) closeSpool() (spooled bool, err error) {
	if s.spool == nil {
		return false, nil
	}
	err = s.commitSpool()
	spooled = err == nil
	return spooled, joinErrors(err, s.spool.store.Close())
}

// spoolError returns the error of the last commit, or nil if it succeeded or there is no spool.
func (s *sender) spoolError() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.spool == nil {
		return nil
	}
	return s.spool.commitErr
}

// syncSpool takes the values from all recorders and trackers and commits them to the spool. It
// implements Client.Sync.
func (s *sender) syncSpool(ctx context.Context) error {
	s.mu.Lock()
	sp, closed, sources := s.spool, s.closed, s.listSources()
	s.mu.Unlock()
	switch {
	case closed:
		return ErrClosed
	case sp == nil:
		return ErrNoSpool
	}
	defer s.burst.end() // a program that is about to be frozen may sync instead of flushing
	s.drainOpenBucket(sources)
	done := make(chan error, 1)
	s.mu.Lock()
	if s.ctx.Err() != nil {
		s.mu.Unlock()
		return ErrClosed
	}
	// start a new commit, because a running commit may not include these values
	s.wg.Go(func() { done <- s.commitSpool() })
	s.mu.Unlock()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// spoolCommit describes one commit: the records to write and remove, and the deltas and batches
// that they belong to.
type spoolCommit struct {
	rewriteFile  bool // replace the whole file instead of updating it
	recordsToPut []record.Record
	keysToRemove [][]byte

	// deltas lists all deltas to write. newDeltas is the subset that is certainly not in the file
	// yet.
	deltas, newDeltas []*delta
	batches           []*batch
	removedDeltas     []*delta
	removedBatches    []*batch
}

func (c *spoolCommit) isEmpty() bool {
	return !c.rewriteFile && len(c.recordsToPut) == 0 && len(c.keysToRemove) == 0
}

// beginCommit collects the changes since the last commit. It marks the deltas and batches as
// mayBeInSpool before they are written, because even a failed commit may reach the file. The caller
// holds sender.mu.
func (w *spoolWriter) beginCommit() *spoolCommit {
	commit := &spoolCommit{rewriteFile: w.commitErr != nil}
	deltas, batches := w.dirtyDeltas, w.dirtyBatches
	if commit.rewriteFile {
		for d := range w.deltasToStore {
			deltas[d] = struct{}{}
		}
		for b := range w.batchesToStore {
			batches[b] = struct{}{}
		}
	}
	for d := range deltas {
		if _, ok := w.deltasToStore[d]; ok {
			commit.deltas = append(commit.deltas, d)
			commit.recordsToPut = append(commit.recordsToPut, d.toRecord())
			if !d.mayBeInSpool {
				commit.newDeltas = append(commit.newDeltas, d)
			}
			d.mayBeInSpool = true
		} else if d.mayBeInSpool {
			commit.removedDeltas = append(commit.removedDeltas, d)
			commit.keysToRemove = append(commit.keysToRemove, (&record.Delta{ID: d.spoolID}).Key())
		}
	}
	for b := range batches {
		if _, ok := w.batchesToStore[b]; ok {
			commit.batches = append(commit.batches, b)
			commit.recordsToPut = append(commit.recordsToPut, b.toRecord())
			b.mayBeInSpool = true
		} else if b.mayBeInSpool {
			commit.removedBatches = append(commit.removedBatches, b)
			commit.keysToRemove = append(commit.keysToRemove, (&record.Batch{Producer: b.producer.id, Seq: b.seq}).Key())
		}
	}
	clear(w.dirtyDeltas)
	clear(w.dirtyBatches)
	return commit
}

// finishCommit records the result of a commit and wakes the goroutines that wait for it. The caller
// holds sender.mu.
func (w *spoolWriter) finishCommit(commit *spoolCommit, swapped bool, err error) {
	if err != nil {
		w.commitErr = err
		w.retryDelay = min(max(spoolRetryMin, 2*w.retryDelay), spoolRetryMax)
		if !swapped {
			for _, d := range commit.newDeltas {
				// the spool file was not replaced, so d never reached it
				d.mayBeInSpool = false
			}
		}
	} else {
		w.commitErr, w.retryDelay = nil, 0
		for _, d := range commit.removedDeltas {
			d.mayBeInSpool = false
		}
		for _, b := range commit.removedBatches {
			b.mayBeInSpool = false
		}
		for _, b := range commit.batches {
			if _, again := w.dirtyBatches[b]; !again {
				b.isCurrentInSpool = true
			}
		}
	}
	close(w.commitDone)
	w.commitDone = make(chan struct{})
}

func (d *delta) toRecord() *record.Delta {
	return &record.Delta{ID: d.spoolID, Created: d.createdUnix, Entry: record.Entry{
		Metric: string(d.metric), Node: d.node, Start: d.bucketStart, Width: d.widenedBucketSeconds, Sketch: d.encodedSketch,
	}}
}

func (b *batch) toRecord() *record.Batch {
	return &record.Batch{
		Producer: b.producer.id, Seq: b.seq, SeenMs: b.clusterClockMs, ClusterID: b.clusterInfo.id,
		Created: b.createdUnix, Void: b.wasRejected, Entries: b.encodedDeltas,
	}
}

// recoverSpool queues the records that an earlier process left in the spool, and reports corrupt
// ones as lost. The caller holds sender.mu.
func (s *sender) recoverSpool(found record.Contents) {
	for _, err := range found.Corruption {
		s.log.Error("spool is corrupt, keeping the readable records", "error", err)
		s.recordLoss(&s.recoveredSource, RefusedError{Reason: ReasonDamaged, Field: "spool", Message: err.Error()}, Dropped{})
	}
	sp, values := s.spool, uint64(0)
	for _, r := range found.Records {
		switch r := r.(type) {
		case *record.Delta:
			d := s.recoverDelta(r.Entry, r.Created)
			d.spoolID, d.mayBeInSpool = r.ID, true
			sp.nextDeltaID = max(sp.nextDeltaID, r.ID+1)
			sp.deltasToStore[d] = struct{}{}
			s.queue.readyDeltas = append(s.queue.readyDeltas, d)
			values += d.valueCount
		case *record.Batch:
			b := &batch{
				producer: &producer{id: r.Producer, nextSeq: math.MaxUint64, seqsFinishedOutOfOrder: make(map[uint64]struct{})},
				seq:      r.Seq, clusterClockMs: r.SeenMs, createdUnix: r.Created, wasRejected: r.Void, maybeIngested: true,
				clusterInfo: clusterInfo{id: r.ClusterID}, encodedDeltas: r.Entries, mayBeInSpool: true, isCurrentInSpool: true,
			}
			for _, e := range r.Entries {
				d := s.recoverDelta(e, r.Created)
				d.sendCount = 1
				b.deltas = append(b.deltas, d)
				values += d.valueCount
			}
			sp.batchesToStore[b] = struct{}{}
			s.queue.batchesToResend = append(s.queue.batchesToResend, b)
		}
	}
	if values > 0 {
		s.stats.Recovered += values
		s.log.Info("spool holds values of an earlier process", "dir", sp.dir, "values", values,
			"batches", len(s.queue.batchesToResend), "sketches", len(s.queue.readyDeltas))
	}
}

func (s *sender) recoverDelta(e record.Entry, created int64) *delta {
	a := &s.recoveredSource
	d := &delta{
		sourceState: a, flushWaitGroup: a.currentFlushWaitGroup(), metric: window.Metric(e.Metric), node: e.Node, bucketStart: e.Start, widenedBucketSeconds: e.Width,
		valueCount: e.Count, encodedSketch: e.Sketch, precision: uint8(e.Precision), createdUnix: created,
	}
	d.flushWaitGroup.pendingDeltaCount++
	d.flushWaitGroup.pendingValueCount += d.valueCount
	s.queue.pendingBytes += d.memoryBytes()
	return d
}

// emptyValueSource is a valueSource without values. It takes the place of a recorder for the deltas
// that an earlier process left in the spool.
type emptyValueSource struct{}

func (emptyValueSource) drain(int64, sketchConsumer) {}
func (emptyValueSource) rejectNewValues()            {}
func (emptyValueSource) countUnqueuedValues(*Stats)  {}
func (emptyValueSource) isIdle() bool                { return false }

// dropExpiredSpoolData drops queued data that is older than Options.SpoolAge. It skips batches in
// flight, which are few. The caller holds sender.mu.
func (s *sender) dropExpiredSpoolData(now time.Time) {
	if s.spool == nil || s.options.SpoolAge < 0 {
		return
	}
	age := cmp.Or(s.options.SpoolAge, defaultSpoolAge)
	oldest := now.Add(-age).Unix()
	drop := func(d *delta, message string) {
		s.releaseDelta(d)
		s.recordLoss(d.sourceState, RefusedError{Reason: ReasonAge, Sketches: 1, Message: message, Limit: fmt.Sprint(age)}, d.toDropReport())
	}
	ready := s.queue.readyDeltas[:0]
	for _, d := range s.queue.readyDeltas {
		// By default, unsent deltas do not expire: sending them late cannot cause a duplicate.
		if d.createdUnix >= oldest || s.options.SpoolAge == 0 {
			ready = append(ready, d)
			continue
		}
		drop(d, "in the spool for too long")
	}
	clear(s.queue.readyDeltas[len(ready):])
	s.queue.readyDeltas = ready
	replays := s.queue.batchesToResend[:0]
	for _, b := range s.queue.batchesToResend {
		if b.createdUnix >= oldest {
			replays = append(replays, b)
			continue
		}
		s.unspoolBatch(b)
		for _, d := range b.deltas {
			drop(d, "in the spool for too long, after it was sent without a response: may have been counted")
		}
	}
	clear(s.queue.batchesToResend[len(replays):])
	s.queue.batchesToResend = replays
}
