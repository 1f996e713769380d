package client

import (
	"iter"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
)

// maxCommitBytes bounds the memory of the deltas that one commit adds and removes. bbolt holds all pages of a
// transaction in memory, so a larger change rewrites the file. A smaller value would do that while a backlog drains.
const maxCommitBytes = 16 << 20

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
//
// This file tracks the changes, and send_spool_commit.go writes them. send_spool_open.go recovers
// the records of an earlier process. send_spool_unwritable.go has the rules for a failing disk, and
// send_spool_drain.go sends the values of a full one.
type spoolWriter struct {
	commitRequests chan struct{}

	commitMu sync.Mutex // guards store
	store    record.Store

	// sender.mu guards the fields below. A change of dir or isLoaded also holds commitMu.
	dir      string
	isLoaded bool // the file is locked and has been read; until then, the client works from memory

	// The changes since the last commit began. The lists stay empty if needsRewrite is set.
	needsRewrite bool
	newDeltas    []*delta // those that no longer need a record are skipped
	keysToRemove [][]byte
	changedBytes int64

	nextDeltaID    uint64
	batchesToStore map[*batch]struct{}
	commit         *spoolCommit  // the commit in progress, or nil
	commitDone     chan struct{} // closed and replaced after each commit attempt
	commitErr      error         // error of the last commit; nil if it succeeded
	retryDelay     time.Duration
	retryAt        time.Time // of the next commit, if commitErr is set

	frozenBytes int64 // at least the memory of the deltas for which isFrozen holds

	// partsOfMerged has the originals of each merged delta with values in the file, until its commit.
	partsOfMerged map[*delta][]*delta
	// shiftSeconds has the time by which deltas have moved since their record with fileID was written.
	shiftSeconds map[*delta]int64

	staleFile
}

// deltaSpoolState holds the fields of a delta that are needed only if the client has a spool.
type deltaSpoolState struct {
	spoolID     uint64 // key of the delta's own record, if a commit has taken the delta since its last change
	fileID      uint64 // key of the record that has exactly the values of this delta after the last successful commit, or 0
	createdUnix uint32 // time when the delta was queued, in Unix seconds
	needsRecord bool   // the delta is pending, and in no batch

	// These fields describe the delta's values, whichever records hold them: its own, that of its
	// batch, or those of deltas that were merged into it.
	mayBeInSpool   bool // a restart may find some of them
	isInSpool      bool // a restart will find all of them
	isBeingWritten bool // the commit in progress has all of them
}

// unbatchedDeltas yields the deltas that wait for a batch or a flush. The caller holds sender.mu.
func (s *sender) unbatchedDeltas() iter.Seq[*delta] {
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
	if sp == nil || d.needsRecord && d.spoolID == 0 {
		return
	}

	s.unspoolDelta(d) // a changed delta gets a new key, so that the file grows only at its end
	d.needsRecord = true
	if sp.countChange(d.memoryBytes()) {
		sp.newDeltas = append(sp.newDeltas, d)
	}
	sp.requestCommit()
}

// unspoolDelta schedules the removal of d from the spool. The caller holds sender.mu.
func (s *sender) unspoolDelta(d *delta) {
	if sp := s.spool; d.spoolID != 0 && sp.countChange(d.memoryBytes()) {
		sp.keysToRemove = append(sp.keysToRemove, (&record.Delta{ID: d.spoolID}).Key())
	}
	d.spoolID, d.needsRecord = 0, false
}

// isFreezing reports whether a commit is in progress or has failed. The caller holds sender.mu.
func (s *sender) isFreezing() bool {
	return s.spool != nil && (s.spool.commit != nil || s.spool.commitErr != nil)
}

// isFrozen reports whether d may be neither merged nor dropped for lack of memory, because it may have to be sent
// as the file has it. The caller holds sender.mu.
func (s *sender) isFrozen(d *delta) bool {
	return s.isFreezing() && (d.mayBeInSpool || d.isBeingWritten)
}

// spoolMerge must be called just before the values of src are added to dst. Neither is frozen. The caller holds sender.mu.
func (s *sender) spoolMerge(dst, src *delta) {
	sp := s.spool
	if sp == nil {
		return
	}

	partsOf := func(d *delta) []*delta {
		if parts := sp.partsOfMerged[d]; parts != nil {
			return parts
		}
		original := new(*d)
		if seconds := sp.shiftSeconds[d]; seconds != 0 {
			sp.shiftSeconds[original] = seconds
		}
		return []*delta{original}
	}
	if dst.mayBeInSpool || src.mayBeInSpool {
		sp.partsOfMerged[dst] = append(partsOf(dst), partsOf(src)...)
	}

	dst.fileID = 0
	dst.mayBeInSpool = dst.mayBeInSpool || src.mayBeInSpool
	dst.isInSpool = dst.isInSpool && src.isInSpool
	s.spoolDelta(dst)
}

// spoolShift must be called just before the pending delta d moves in time, which even a frozen one may. The caller
// holds sender.mu.
func (s *sender) spoolShift(d *delta, seconds int64) {
	sp := s.spool
	if sp == nil {
		return
	}

	for _, part := range sp.partsOfMerged[d] {
		part.bucketStart += seconds
		sp.shiftSeconds[part] += seconds
	}
	if d.fileID != 0 {
		sp.shiftSeconds[d] += seconds
	}
	if sp.commit != nil {
		sp.commit.shiftSeconds[d] += seconds
	}

	if d.needsRecord {
		s.spoolDelta(d)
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
	sp.requestCommit()
}

// unspoolBatch schedules the removal of b from the spool. The caller holds sender.mu.
func (s *sender) unspoolBatch(b *batch) {
	if !s.isSpooledBatch(b) {
		return
	}

	sp := s.spool
	delete(sp.batchesToStore, b)
	if b == sp.markedBatch {
		sp.markedBatch = nil
	}
	if !sp.needsRewrite {
		sp.keysToRemove = append(sp.keysToRemove, b.toRecord().Key())
	}
}

// isSpooledBatch reports whether the spool stores b. It does not if b was built before the spool
// was opened. The caller holds sender.mu.
func (s *sender) isSpooledBatch(b *batch) bool {
	if s.spool == nil {
		return false
	}
	_, ok := s.spool.batchesToStore[b]
	return ok
}

// countChange adds to the size of the next commit, and reports whether the change must be listed.
func (w *spoolWriter) countChange(sizeBytes int64) bool {
	w.changedBytes += sizeBytes
	if w.changedBytes > maxCommitBytes {
		w.resetChanges(true)
	}
	return !w.needsRewrite
}

func (w *spoolWriter) resetChanges(needsRewrite bool) {
	w.needsRewrite = needsRewrite
	w.newDeltas, w.keysToRemove = nil, nil
	w.changedBytes = 0
}

// signalCommitDone resumes the sends that wait for the disk. The caller holds sender.mu.
func (w *spoolWriter) signalCommitDone() {
	close(w.commitDone)
	w.commitDone = make(chan struct{})
}

// requestCommit wakes runSpool.
func (w *spoolWriter) requestCommit() {
	select {
	case w.commitRequests <- struct{}{}:
	default:
	}
}

// awaitBatchSpooled blocks until the spool has committed b, or until b may be sent without that. It
// returns false if it has returned b to the queue, because the spool holds b back or the client is closed.
func (s *sender) awaitBatchSpooled(b *batch) bool {
	for {
		s.mu.Lock()
		isHeld := !s.isBatchSendable(b)
		if isHeld && !s.awaitsMark(b) {
			// Waiting here would take a slot from the batches of new values.
			s.queue.batchesToResend = append(s.queue.batchesToResend, b)
			s.mu.Unlock()
			return false
		}
		if !isHeld && (!s.isSpooledBatch(b) || b.isCurrentInSpool || s.isSpoolUnwritable()) {
			s.mu.Unlock()
			return true
		}
		tried := s.spool.commitDone
		s.mu.Unlock()

		select {
		case <-tried:
		case <-s.ctx.Done():
			s.requeueOnClose(b)
			return false
		}
	}
}

// spoolRejection marks b as rejected, and is otherwise like awaitBatchSpooled. The spool must have
// that mark before an empty batch takes the sequence number, or a restart would report a conflict.
func (s *sender) spoolRejection(b *batch) bool {
	s.mu.Lock()
	b.wasRejected = true
	if s.isSpooledBatch(b) {
		s.spoolBatch(b)
	}
	s.mu.Unlock()

	return s.awaitBatchSpooled(b)
}
