package client

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
)

// While the spool is unwritable, the client sends from memory. But the file is stale then, and a restart would send
// its records. So values that may be in it are held back, until the file has their batch.

// staleFile describes the spool file for the time in which it cannot be updated. It is guarded by sender.mu.
type staleFile struct {
	mayHaveRecords bool
	producer       producerPosition // later batches of that producer may be in the file

	needsSync   bool // an earlier process has written the file
	isUncertain bool // a restart may find the file as it was before or after a failed commit

	markedBatch *batch      // the unfinished batch that the file's mark has, or is about to get
	mark        record.Mark // describes the deltas of markedBatch

	isDrainBlocked      bool // a step of the drain has failed since the last commit
	hasLoggedDrainError bool
}

// producerPosition is a producer, and its finishedThroughSeq at some time.
type producerPosition struct {
	producer           *producer
	finishedThroughSeq uint64
}

// recordChange notes a commit that began at the position p, and has or may have changed the file.
func (f *staleFile) recordChange(p producerPosition, err error) {
	if err != nil && f.producer.producer == p.producer { // the earlier batches may still be there
		p = f.producer
	}
	*f = staleFile{mayHaveRecords: true, producer: p, isUncertain: err != nil}
}

// isSpoolUnwritable reports whether the last commit has failed. The caller holds sender.mu.
func (s *sender) isSpoolUnwritable() bool { return s.spool != nil && s.spool.commitErr != nil }

// isSpoolStale reports whether an unwritable spool may hold records. The caller holds sender.mu.
func (s *sender) isSpoolStale() bool { return s.isSpoolUnwritable() && s.spool.mayHaveRecords }

// isSendable reports whether d may be put into a batch of the queue. The caller holds sender.mu.
func (s *sender) isSendable(d *delta) bool { return !s.isSpoolUnwritable() || !s.isFrozen(d) }

// isBatchSendable reports whether b may be sent: the file has its values either in this very batch,
// or not at all. The caller holds sender.mu.
func (s *sender) isBatchSendable(b *batch) bool {
	return b.isCurrentInSpool || !s.hasHeldDeltas(b)
}

// hasHeldDeltas reports whether the spool holds back a delta of b. The caller holds sender.mu.
func (s *sender) hasHeldDeltas(b *batch) bool {
	return slices.ContainsFunc(b.deltas, func(d *delta) bool { return !s.isSendable(d) })
}

// handleUnwritableSpool records that no new file could be written. The caller holds sender.mu.
func (s *sender) handleUnwritableSpool(err error) {
	sp := s.spool
	isFirst := sp.commitErr == nil
	if isFirst {
		s.log.Error("spool cannot be written, new values are in memory only", "dir", sp.dir, "error", err)
	}
	sp.commitErr = err
	sp.retryDelay = min(max(spoolRetryMin, 2*sp.retryDelay), spoolRetryMax)
	sp.retryAt = time.Now().Add(sp.retryDelay)
	sp.isDrainBlocked = false

	if s.ctx.Err() != nil {
		return // Close has returned the deltas of all batches to the queue
	}

	// The drain takes the deltas of the file from the queue, and needs all of them there.
	for b := range sp.batchesToStore {
		if !b.mayBeInSpool && !s.isBatchSendable(b) {
			s.requeueSpooledDeltas(b)
		}
	}
	if isFirst {
		for a := range s.sources {
			a.moveDeltasToSendQueue()
		}
		s.undoMerges()
	}
	sp.requestCommit()

	sp.frozenBytes = 0
	for d := range s.unbatchedDeltas() {
		if s.isFrozen(d) {
			sp.frozenBytes += d.memoryBytes()
		}
	}
}

// undoMerges replaces each queued delta whose merge was not committed with its parts. The caller holds sender.mu.
func (s *sender) undoMerges() {
	queue := make([]*delta, 0, len(s.queue.readyDeltas))
	for _, d := range s.queue.readyDeltas {
		parts := s.spool.partsOfMerged[d]
		if parts == nil {
			queue = append(queue, d)
			continue
		}

		for _, part := range parts {
			part.dating = d.dating
			s.trackDelta(part, d.flushWaitGroup)
		}
		s.releaseDelta(d)
		queue = append(queue, parts...)
	}
	s.queue.readyDeltas = queue
}

// requeueSpooledDeltas returns the deltas of b that are held back to the queue, so that the others
// can be sent. b has been neither written nor sent. The caller holds sender.mu.
func (s *sender) requeueSpooledDeltas(b *batch) {
	var held, rest []*delta
	var entries []record.Entry
	for i, d := range b.deltas {
		if s.isSendable(d) {
			rest, entries = append(rest, d), append(entries, b.encodedDeltas[i])
			continue
		}
		d.sendCount--
		s.spoolDelta(d)
		held = append(held, d)
	}
	b.deltas, b.encodedDeltas = rest, entries
	s.queue.readyDeltas = slices.Insert(s.queue.readyDeltas, 0, held...)
}

// leaveStaleProducer starts a new producer once the current one is seqWindow ahead of a stale file. A
// batch that is held back would stop it there. Going on would also make the cluster forget the results
// of the batches in the file, which a restart needs. The caller holds sender.mu.
func (s *sender) leaveStaleProducer() {
	if !s.isSpoolStale() {
		return
	}
	if p := s.spool.producer; p.producer == s.producer && s.producer.nextSeq > p.finishedThroughSeq+seqWindow {
		s.startNextProducer()
	}
}

// startNextProducer replaces a producer that the cluster still accepts. The caller holds sender.mu.
func (s *sender) startNextProducer() {
	before := s.producer.replacedProducer
	s.producer = newProducer()
	s.producer.replacedProducer = before
}
