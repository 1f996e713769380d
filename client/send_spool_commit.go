package client

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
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

// runSpool is the goroutine that commits changes to the spool, and drains it while that fails.
func (s *sender) runSpool() {
	sp := s.spool
	timer := time.NewTimer(spoolIdleInterval)
	defer timer.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return // Close makes the final commit
		case <-sp.commitRequests:
		case <-timer.C:
		}

		// After a write error, wait for the retry delay even if new sketches request a commit.
		s.mu.Lock()
		isDue := sp.commitErr == nil || !time.Now().Before(sp.retryAt)
		s.mu.Unlock()
		if isDue {
			_ = s.commitSpool() // it logs its error, and a later iteration retries
		}

		s.drainStaleFile()
		timer.Reset(spoolIdleInterval)
	}
}

// commitSpool writes the pending changes to the spool file. Concurrent calls are serialised.
func (s *sender) commitSpool() error {
	sp := s.spool
	sp.commitMu.Lock()
	defer sp.commitMu.Unlock()

	if err := s.loadSpoolLate(); err != nil {
		return s.setSpoolResult(err)
	}

	c, err := s.writeChanges(true)
	if err != nil && !c.isRewrite {
		c, err = s.writeChanges(true) // a new file has no unused pages, so it may still fit
	}
	if err == nil && c.isPartial {
		_, err = s.writeChanges(false)
	}
	return s.setSpoolResult(err)
}

// writeChanges makes one attempt at a commit. After an error or a partial commit, the next attempt rewrites the file.
// The caller holds commitMu.
func (s *sender) writeChanges(mayBePartial bool) (c *spoolCommit, err error) {
	s.mu.Lock()
	c = s.beginCommit(mayBePartial)
	s.mu.Unlock()

	changed := false
	if c.isRewrite {
		changed, err = s.spool.store.Rewrite(s.recordsOf(c))
	} else if len(c.deltas)+len(c.batches)+len(c.keysToRemove) > 0 {
		changed, err = s.spool.store.Commit(s.recordsOf(c), c.keysToRemove)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.finishCommit(c, changed, err)
	return c, err
}

// setSpoolResult records the result of a commit, and resumes the sends that waited for it. It returns err.
func (s *sender) setSpoolResult(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	sp := s.spool
	wasUnwritable := s.isSpoolUnwritable()
	if err != nil {
		s.handleUnwritableSpool(err)
	} else if wasUnwritable {
		s.log.Info("spool is writable again", "dir", sp.dir)
		sp.commitErr, sp.retryDelay = nil, 0
	}

	if wasUnwritable || err != nil {
		s.parkUndrainableDeltas()
	}
	if s.ctx.Err() == nil { // Close has put the deltas of unfinished batches into the queue
		s.enforceMemoryLimit()
	}

	sp.signalCommitDone()
	if wasUnwritable || err != nil {
		s.startQueuedBatches()
	}
	return err
}

// closeSpool makes a final commit and closes the file. The error of that commit is returned only
// if values are unsent, since it has no consequence otherwise.
func (s *sender) closeSpool() error {
	if s.spool == nil {
		return nil
	}

	s.mu.Lock()
	isLoaded, hasUnsent := s.spool.isLoaded, s.queue.pendingBytes > 0
	s.mu.Unlock()

	var err error
	if hasUnsent {
		err = s.commitSpool()
	} else if isLoaded {
		_ = s.commitSpool() // it logs its error
	}

	s.drainStaleFile() // the last batch may just have finished
	return joinErrors(err, s.retractMark(), s.spool.store.Close())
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
		s.mu.Lock()
		defer s.mu.Unlock()
		if !sp.isLoaded {
			return joinErrors(err, ErrNoSpool)
		}
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// spoolCommit is the state of the client that one commit writes. It refers to the deltas instead of
// copying them, because it may cover the whole backlog.
type spoolCommit struct {
	isRewrite    bool // replace the whole file instead of updating it
	isPartial    bool // the new file gets no deltas that the old one lacks
	keysToRemove [][]byte
	batches      []*batch
	batchRecords []*record.Batch // one for each batch
	deltas       []*delta        // their keys are consecutive, from firstDeltaID
	firstDeltaID uint64
	producer     producerPosition

	// the time by which deltas have moved since the commit began; guarded by sender.mu
	shiftSeconds map[*delta]int64
}

// recordsOf yields the records of c. It acquires sender.mu.
func (s *sender) recordsOf(c *spoolCommit) iter.Seq[record.Record] {
	return func(yield func(record.Record) bool) {
		for _, r := range c.batchRecords {
			if !yield(r) {
				return
			}
		}

		for i, d := range c.deltas {
			s.mu.Lock()
			r := d.toRecord()
			r.Start -= c.shiftSeconds[d]
			s.mu.Unlock()

			r.ID = c.firstDeltaID + uint64(i)
			if !yield(r) {
				return
			}
		}
	}
}

// beginCommit collects the changes since the last commit. The caller holds sender.mu.
func (s *sender) beginCommit(mayBePartial bool) *spoolCommit {
	sp := s.spool
	c := &spoolCommit{
		isRewrite:    sp.needsRewrite,
		keysToRemove: sp.keysToRemove,
		firstDeltaID: sp.nextDeltaID,
		producer:     producerPosition{s.producer, s.producer.finishedThroughSeq},
		shiftSeconds: make(map[*delta]int64),
	}

	// A commit that fails after it has changed the file freezes its deltas. If every commit does, as when the directory
	// cannot be synced, nothing would be left to merge or drop. So first try without the new deltas.
	c.isPartial = mayBePartial && sp.isUncertain && s.queue.pendingBytes > s.memoryLimit() && s.ctx.Err() == nil

	deltas := slices.Values(sp.newDeltas)
	if c.isRewrite {
		deltas = s.unbatchedDeltas()
		c.deltas = make([]*delta, 0, len(s.queue.readyDeltas))
	}
	for d := range deltas {
		// During Close, the queue also has the deltas of unfinished batches. A requeued delta can be listed twice.
		if !d.needsRecord || d.isBeingWritten || c.isPartial && !d.mayBeInSpool {
			continue
		}
		d.spoolID = sp.nextDeltaID
		sp.nextDeltaID++
		d.isBeingWritten = true
		c.deltas = append(c.deltas, d)
	}

	for b := range sp.batchesToStore {
		if b.isCurrentInSpool && !c.isRewrite {
			continue
		}
		c.batches = append(c.batches, b)
		c.batchRecords = append(c.batchRecords, b.toRecord())
		for _, d := range b.deltas {
			d.isBeingWritten = true
		}
	}

	sp.resetChanges(c.isPartial)
	sp.commit = c
	sp.frozenBytes = s.queue.pendingBytes
	return c
}

// finishCommit updates the spool state of the deltas and batches of c. Even a failed commit may have
// changed the file. The caller holds sender.mu.
func (s *sender) finishCommit(c *spoolCommit, changed bool, err error) {
	sp := s.spool
	finish := func(d *delta, fileID uint64) {
		d.mayBeInSpool = d.mayBeInSpool || changed
		d.isBeingWritten = false
		if err == nil {
			d.isInSpool = true
			d.fileID = fileID
		}
	}
	for i, d := range c.deltas {
		finish(d, c.firstDeltaID+uint64(i))
	}
	for i, b := range c.batches {
		for _, d := range b.deltas {
			finish(d, 0)
		}
		b.mayBeInSpool = b.mayBeInSpool || changed
		if err == nil {
			b.isCurrentInSpool = c.batchRecords[i].Void == b.wasRejected
		}
	}

	sp.commit = nil
	if changed {
		sp.recordChange(c.producer, err)
		sp.partsOfMerged = make(map[*delta][]*delta) // the file has the merged deltas, or may have them
	}
	if err != nil {
		sp.resetChanges(true)
	} else {
		sp.shiftSeconds = c.shiftSeconds
	}
}

func (d *delta) toRecord() *record.Delta {
	return &record.Delta{Created: int64(d.createdUnix), Entry: record.Entry{
		Metric: string(d.metric), Node: d.node, Start: d.bucketStart, Width: int64(d.widenedBucketSeconds), Sketch: d.encodedSketch,
	}}
}

func (b *batch) toRecord() *record.Batch {
	return &record.Batch{
		Producer: b.producer.id, Seq: b.seq, SeenMs: b.clusterClockMs, ClusterID: b.clusterInfo.id,
		Created: b.createdUnix, Void: b.wasRejected, Entries: b.encodedDeltas,
	}
}
