package client

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
)

// On a full disk, only sending the backlog makes room for a new file. But a delta may be sent only once a restart
// would find it in its batch. A record.Mark provides that without any space, for one batch at a time. So the deltas
// of a stale file leave in the order of their keys, and the file is emptied after the last one.

// requestDrain makes runSpool look for the next step of the drain. The caller holds sender.mu.
func (s *sender) requestDrain() {
	if s.isSpoolStale() {
		s.spool.requestCommit()
	}
}

// awaitsMark reports whether the drain is about to store the present state of b. The caller holds sender.mu.
func (s *sender) awaitsMark(b *batch) bool {
	return b == s.spool.markedBatch && !b.isCurrentInSpool && !s.spool.isDrainBlocked
}

// drainStaleFile takes the next step towards an empty file, if the spool is stale. After an error, it does nothing
// until the next commit has failed.
func (s *sender) drainStaleFile() {
	sp := s.spool
	sp.commitMu.Lock()
	defer sp.commitMu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isSpoolStale() || sp.isDrainBlocked {
		return
	}

	var err error
	switch {
	case !s.hasPendingValuesInFile():
		err = s.clearStaleFile()
	case sp.isUncertain || s.ctx.Err() != nil:
		return
	case sp.needsSync:
		err = s.syncStaleFile()
	default:
		if sp.markedBatch == nil {
			s.buildMarkedBatch()
		}
		if sp.markedBatch == nil || sp.markedBatch.isCurrentInSpool {
			return
		}
		err = s.storeMark()
	}

	sp.isDrainBlocked = err != nil
	if err != nil && !sp.hasLoggedDrainError {
		sp.hasLoggedDrainError = true
		s.log.Error("spool cannot be drained, its values wait until the disk is writable", "dir", sp.dir, "error", err)
	}
	sp.signalCommitDone()
	s.requestDrain()
	s.startQueuedBatches()
}

// withoutLock releases sender.mu while it calls f, which uses the disk.
func (s *sender) withoutLock(f func() error) error {
	s.mu.Unlock()
	defer s.mu.Lock()
	return f()
}

// hasPendingValuesInFile reports whether the file may hold a value that is neither acknowledged nor lost. The caller
// holds sender.mu.
func (s *sender) hasPendingValuesInFile() bool {
	for b := range s.spool.batchesToStore {
		if b.mayBeInSpool || s.hasHeldDeltas(b) {
			return true
		}
	}
	for d := range s.unbatchedDeltas() {
		if d.mayBeInSpool {
			return true
		}
	}
	return false
}

// clearStaleFile frees the space of a file whose values are all finished. The caller holds commitMu and sender.mu.
func (s *sender) clearStaleFile() error {
	sp := s.spool
	if err := s.withoutLock(sp.store.Clear); err != nil {
		return err
	}

	sp.staleFile = staleFile{}
	sp.frozenBytes = 0
	s.log.Info("spool has been drained and emptied", "dir", sp.dir)
	return nil
}

// syncStaleFile releases the recovered batches. Their commit may never have become durable, and a power failure would
// then bring back their deltas. The caller holds commitMu and sender.mu.
func (s *sender) syncStaleFile() error {
	sp := s.spool
	if err := s.withoutLock(sp.store.Sync); err != nil {
		return err
	}

	sp.needsSync = false
	for b := range sp.batchesToStore {
		b.isCurrentInSpool = b.isRecovered
	}
	return nil
}

// buildMarkedBatch queues the next batch of the file's deltas, if one can be built. The caller holds sender.mu.
func (s *sender) buildMarkedBatch() {
	s.leaveStaleProducer()
	if !s.clusterInfo.isFresh(time.Now()) || s.nodeClock.needsStatus || !s.producer.hasCapacity() {
		return
	}
	deltas := s.takeFirstDeltasOfFile()
	if len(deltas) == 0 {
		return
	}

	sp := s.spool
	if sp.producer.producer != s.producer {
		sp.producer = producerPosition{s.producer, s.producer.finishedThroughSeq}
	}

	b := s.newBatchOf(deltas)
	b.mayBeInSpool = true
	s.spoolBatch(b)

	sp.markedBatch = b
	sp.mark = record.Mark{
		FirstDelta: deltas[0].fileID, DeltaCount: uint64(len(deltas)), ShiftSeconds: sp.shiftSeconds[deltas[0]],
		Precision: b.clusterInfo.precision, BaseWidth: b.clusterInfo.baseWidth,
	}
	s.queue.batchesToResend = append(s.queue.batchesToResend, b)
}

// takeFirstDeltasOfFile removes the deltas with the lowest keys in the file from the queue, as many as fit into a
// batch. It stops at a gap in the keys, where the file may have a record that is finished. The caller holds sender.mu.
func (s *sender) takeFirstDeltasOfFile() []*delta {
	firstID := uint64(math.MaxUint64)
	for _, d := range s.queue.readyDeltas {
		if d.fileID != 0 {
			firstID = min(firstID, d.fileID)
		}
	}

	byOffset := make([]*delta, min(len(s.queue.readyDeltas), maxBatchEntries))
	for _, d := range s.queue.readyDeltas {
		if d.fileID >= firstID && d.fileID-firstID < uint64(len(byOffset)) {
			byOffset[d.fileID-firstID] = d
		}
	}

	shifts := s.spool.shiftSeconds
	sharesMark := func(d *delta) bool { return d != nil && shifts[d] == shifts[byOffset[0]] }
	deltas := slices.Clone(byOffset[:s.countFitting(byOffset, sharesMark)])
	s.queue.readyDeltas = slices.DeleteFunc(s.queue.readyDeltas, func(d *delta) bool {
		return d.fileID >= firstID && d.fileID-firstID < uint64(len(deltas))
	})
	return deltas
}

// storeMark takes the place of a commit for markedBatch. The caller holds commitMu and sender.mu.
func (s *sender) storeMark() error {
	sp := s.spool
	b := sp.markedBatch
	sp.mark.Batch = *b.toRecord()
	sp.mark.Batch.Entries = nil
	mark := new(sp.mark)

	err := s.withoutLock(func() error { return sp.store.Mark(mark) })
	b.isCurrentInSpool = err == nil
	return err
}

// retractMark runs at the end of Close. If no attempt can have delivered the deltas of the file's mark, it marks them
// as never sent. The next process would otherwise hold back the whole file until the cluster of that batch responds.
func (s *sender) retractMark() error {
	sp := s.spool
	sp.commitMu.Lock()
	defer sp.commitMu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isSpoolStale() || sp.isDrainBlocked || sp.mark.DeltaCount == 0 {
		return nil
	}

	b := sp.markedBatch
	isFirst := func(d *delta) bool { return d.fileID == sp.mark.FirstDelta }
	if b != nil && b.maybeIngested || b == nil && !slices.ContainsFunc(s.queue.readyDeltas, isFirst) {
		return nil
	}

	mark := new(sp.mark)
	mark.DeltaCount = 0
	return s.withoutLock(func() error { return sp.store.Mark(mark) })
}

// parkUndrainableDeltas parks the deltas that the drain cannot send, because they need room for a new file. It unparks
// them once they can be sent. The caller holds sender.mu.
func (s *sender) parkUndrainableDeltas() {
	sp := s.spool
	if s.ctx.Err() != nil {
		return // Close has put the deltas of unfinished batches into the queue
	}

	reason := fmt.Errorf("they wait in the spool until the disk has room: %w", sp.commitErr)
	update := func(d *delta, isUndrainable bool) {
		if isUndrainable && s.isSpoolStale() && !sp.isUncertain && d.mayBeInSpool {
			s.parkDelta(d, reason)
		} else {
			s.unparkDelta(d)
		}
	}

	// The file has one mark, which covers neither the values of a batch record nor its rejection.
	isMarkTaken := s.queue.setAsideBatches[sp.markedBatch] != nil
	for _, d := range s.queue.readyDeltas {
		update(d, d.fileID == 0 || isMarkTaken)
	}
	for _, b := range s.queue.batchesToResend {
		if s.queue.setAsideBatches[b] != nil {
			continue
		}
		for _, d := range b.deltas {
			update(d, b.wasRejected && !b.isCurrentInSpool && b != sp.markedBatch)
		}
	}
}
