package client

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
)

// While the spool is unwritable, the client sends from memory. But the file is stale then, and a restart would send
// its records. So values that may be in it are held back, until it is rewritten or cleared.

// staleFile describes the spool file for the time in which it cannot be updated. It is guarded by sender.mu.
type staleFile struct {
	mayHaveRecords bool
	producer       producerPosition // later batches of that producer may be in the file

	isProbeDue          bool // no batch has been built since the last failed commit
	hasLoggedClearError bool
	isLoadedDuringClose bool // Close does not wait for the recovered values, so the file must keep them
}

// producerPosition is a producer, and its finishedThroughSeq at some time.
type producerPosition struct {
	producer           *producer
	finishedThroughSeq uint64
}

// recordChange notes a commit that began at the position p, and has or may have changed the file.
func (f *staleFile) recordChange(p producerPosition, err error) {
	f.mayHaveRecords = true
	if err == nil || f.producer.producer != p.producer { // after an error, the earlier batches may still be there
		f.producer = p
	}
	if err == nil {
		f.hasLoggedClearError = false
	}
}

// isSpoolUnwritable reports whether the last commit has failed. The caller holds sender.mu.
func (s *sender) isSpoolUnwritable() bool { return s.spool != nil && s.spool.commitErr != nil }

// isSpoolStale reports whether an unwritable spool may hold records. The caller holds sender.mu.
func (s *sender) isSpoolStale() bool { return s.isSpoolUnwritable() && s.spool.mayHaveRecords }

// spoolHold is how long an unwritable spool holds a delta back.
type spoolHold uint8

const (
	notHeld spoolHold = iota
	heldDuringCommit
	heldWhileStale
)

// spoolHoldOf returns the hold on d. The caller holds sender.mu.
func (s *sender) spoolHoldOf(d *delta) spoolHold {
	switch {
	case !s.isSpoolUnwritable():
		return notHeld
	case d.mayBeInSpool:
		return heldWhileStale
	case d.isBeingWritten:
		return heldDuringCommit
	}
	return notHeld
}

// isSendable reports whether d may be put into a batch. The caller holds sender.mu.
func (s *sender) isSendable(d *delta) bool { return s.spoolHoldOf(d) == notHeld }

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
	if sp.commitErr == nil {
		s.log.Error("spool cannot be written, new values are in memory only", "dir", sp.dir, "error", err)
	}
	sp.commitErr = err
	sp.retryDelay = min(max(spoolRetryMin, 2*sp.retryDelay), spoolRetryMax)
	sp.isProbeDue = true

	if s.ctx.Err() != nil {
		return // Close has returned the deltas of all batches to the queue
	}
	for b := range sp.batchesToStore {
		if !b.mayBeInSpool && !s.isBatchSendable(b) {
			s.requeueSpooledDeltas(b)
		}
	}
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

// needsProbe reports whether to send an empty batch, because all pending values may be held back.
// Its acknowledgement lets clearStaleSpool release them. The caller holds sender.mu.
func (s *sender) needsProbe() bool {
	return s.isSpoolStale() && s.spool.isProbeDue && len(s.batchesInFlight) == 0 && s.queue.pendingBytes > 0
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

// clearStaleSpool empties a stale file, so that its values can be sent from memory. A crash then
// loses them. So it is called only after an acknowledgement, when they can leave at once, and the
// caller then starts the queued batches.
func (s *sender) clearStaleSpool() {
	mayClear := func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		// A token that may not write the values can still send an empty batch.
		return s.isSpoolStale() && !s.spool.isLoadedDuringClose && s.ctx.Err() == nil && !s.conn.isDenied()
	}
	if !mayClear() { // most batches must not wait for a commit
		return
	}

	sp := s.spool
	sp.commitMu.Lock()
	defer sp.commitMu.Unlock()
	if !mayClear() {
		return
	}
	changed, err := sp.store.Clear()

	s.mu.Lock()
	defer s.mu.Unlock()
	forget := func(d *delta) {
		d.isInSpool = false
		d.mayBeInSpool = d.mayBeInSpool && err != nil
	}
	if changed {
		for d := range s.unbatchedDeltas() {
			forget(d)
		}
		for b := range sp.batchesToStore {
			b.mayBeInSpool = b.mayBeInSpool && err != nil
			for _, d := range b.deltas {
				forget(d)
			}
		}
	}

	if err == nil {
		sp.staleFile = staleFile{}
		s.log.Warn("spool has been emptied, sending its values from memory", "dir", sp.dir)

		// These values were durable, and their flush may be an hour away.
		for a := range s.sources {
			a.moveDeltasToSendQueue()
		}
	} else if !sp.hasLoggedClearError {
		sp.hasLoggedClearError = true
		s.log.Error("spool cannot be emptied, its values wait until the disk is writable", "dir", sp.dir, "error", err)
	}
}
