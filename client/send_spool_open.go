package client

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/window"
)

// openSpool opens the spool in dir and queues the data that an earlier process left there.
//
// A disk without room for a new file is no error. One on which the file cannot even be opened, because it is
// full or read-only, is an error unless waitForDisk is set. The client then opens the spool when it can.
func (s *sender) openSpool(dir string, waitForDisk bool) error {
	store, err := record.NewStore(dir)
	if err != nil {
		return err
	}
	return s.openStore(store, dir, waitForDisk)
}

// openStore is openSpool with the store of dir.
func (s *sender) openStore(store record.Store, dir string, waitForDisk bool) error {
	s.spoolOpenMu.Lock()
	defer s.spoolOpenMu.Unlock()

	s.mu.Lock()
	sp, closed := s.spool, s.closed
	isOpen := sp != nil && sp.dir == dir
	s.mu.Unlock()
	if closed {
		return ErrClosed
	}
	if isOpen {
		return nil // each new recorder gets here, and must not wait for a commit
	}
	if sp == nil {
		sp = &spoolWriter{
			commitRequests: make(chan struct{}, 1),
			commitDone:     make(chan struct{}),
			nextDeltaID:    1,
			batchesToStore: make(map[*batch]struct{}),
			partsOfMerged:  make(map[*delta][]*delta),
			shiftSeconds:   make(map[*delta]int64),
		}
	}

	sp.commitMu.Lock()
	defer sp.commitMu.Unlock()
	if sp.isLoaded {
		return fmt.Errorf("client: spool %s is already open, cannot also open %s: a client has one spool", sp.dir, dir)
	}

	found, err := s.loadSpool(store)
	if err == nil {
		err = found.copyToNewFile(store) // commits need an intact file, and the copy is compact
	}
	isTolerated := errors.Is(err, record.ErrUnwritable) && (found != nil || waitForDisk)
	if err != nil && !isTolerated {
		_ = store.Close() // the first error is the one to report
		return err
	}
	return s.startSpool(sp, dir, store, found, err)
}

// startSpool makes store the client's spool. found is its content, or nil if it could not be loaded.
// writeErr is the reason why it is unwritable, or nil. The caller holds commitMu.
func (s *sender) startSpool(sp *spoolWriter, dir string, store record.Store, found *spoolContents, writeErr error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return errors.Join(ErrClosed, store.Close())
	}

	if s.spool == nil {
		s.spool = sp
		s.wg.Go(s.runSpool)
	} else {
		// The earlier directory could not be opened, so this one takes its place.
		_ = sp.store.Close() // nothing was written to it
		sp.commitErr, sp.retryDelay = nil, 0
		s.wg.Go(func() { _ = s.commitSpool() }) // runSpool may still be in its retry delay
	}
	sp.dir, sp.store = dir, store
	for d := range s.unbatchedDeltas() {
		s.spoolDelta(d)
	}

	if writeErr != nil {
		sp.resetChanges(true)
		s.handleUnwritableSpool(writeErr)
	}
	if found != nil {
		s.recoverSpool(found)
	}
	s.startQueuedBatches()
	return nil
}

// loadSpoolLate loads a spool that openSpool had to leave closed. The caller holds commitMu.
func (s *sender) loadSpoolLate() error {
	if s.spool.isLoaded {
		return nil
	}
	found, err := s.loadSpool(s.spool.store)
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.recoverSpool(found)
	return nil
}

// spoolContents is the data that an earlier process left in the spool.
type spoolContents struct {
	deltas     []*delta // oldest first, with the keys 1, 2, and so on
	batches    []*batch
	corruption []error
	file       staleFile
}

// copyToNewFile replaces the file from which c was loaded.
func (c *spoolContents) copyToNewFile(store record.Store) error {
	changed, err := store.Rewrite(c.records)
	if changed {
		c.file.recordChange(producerPosition{}, err)
	}
	if err != nil {
		return err
	}

	for _, d := range c.deltas {
		d.fileID = d.spoolID
	}
	for _, b := range c.batches {
		b.isCurrentInSpool = true
		for _, d := range b.deltas {
			d.fileID = 0
		}
	}
	return nil
}

// records yields the records of c, which must not have been queued yet.
func (c *spoolContents) records(yield func(record.Record) bool) {
	for _, b := range c.batches {
		if !yield(b.toRecord()) {
			return
		}
	}
	for _, d := range c.deltas {
		r := d.toRecord()
		r.ID = d.spoolID
		if !yield(r) {
			return
		}
	}
}

// loadSpool locks and reads store. It returns nil with an error.
func (s *sender) loadSpool(store record.Store) (*spoolContents, error) {
	// The memory limit does not count names, since the deltas of a series share them.
	names := make(map[string]string)
	intern := func(name string) string {
		if _, ok := names[name]; !ok {
			names[name] = name
		}
		return names[name]
	}
	newDelta := func(e record.Entry, createdUnix int64) *delta {
		return &delta{
			metric: window.Metric(intern(e.Metric)), node: intern(e.Node),
			bucketStart: e.Start, widenedBucketSeconds: int32(e.Width),
			valueCount: e.Count, encodedSketch: e.Sketch, precision: uint8(e.Precision),
			deltaSpoolState: deltaSpoolState{createdUnix: uint32(createdUnix), mayBeInSpool: true, isInSpool: true},
		}
	}

	newBatch := func(r *record.Batch) *batch {
		return &batch{
			producer: &producer{id: r.Producer, nextSeq: math.MaxUint64, seqsFinishedOutOfOrder: make(map[uint64]struct{})},
			seq:      r.Seq, clusterClockMs: r.SeenMs, createdUnix: r.Created, wasRejected: r.Void, maybeIngested: true,
			isRecovered: true,
			clusterInfo: clusterInfo{id: r.ClusterID}, encodedDeltas: r.Entries, mayBeInSpool: true,
		}
	}

	found := &spoolContents{file: staleFile{mayHaveRecords: true, needsSync: true}}
	mark := &found.file.mark
	var markedDeltas []*delta
	corruption, err := store.Load(func(r record.Record) {
		switch r := r.(type) {
		case *record.Mark:
			*mark = *r
		case *record.Delta:
			d := newDelta(r.Entry, r.Created)
			d.fileID = r.ID
			if r.ID >= mark.FirstDelta+mark.DeltaCount {
				found.deltas = append(found.deltas, d)
			} else if r.ID >= mark.FirstDelta {
				d.bucketStart += mark.ShiftSeconds
				d.createdUnix += uint32(mark.ShiftSeconds)
				markedDeltas = append(markedDeltas, d)
			}
		case *record.Batch:
			b := newBatch(r)
			for _, e := range r.Entries {
				d := newDelta(e, r.Created)
				d.sendCount = 1
				b.deltas = append(b.deltas, d)
			}
			found.batches = append(found.batches, b)
		}
	})
	if err != nil {
		return nil, err
	}
	found.corruption = corruption

	if len(markedDeltas) > 0 {
		b := newBatch(&mark.Batch)
		b.clusterInfo.precision, b.clusterInfo.baseWidth = mark.Precision, mark.BaseWidth
		b.setDeltas(markedDeltas)
		found.batches = append(found.batches, b)
		found.file.markedBatch = b
	}

	slices.SortStableFunc(found.deltas, func(a, b *delta) int { return cmp.Compare(a.bucketStart, b.bucketStart) })
	for i, d := range found.deltas {
		d.spoolID, d.needsRecord = uint64(i+1), true
	}
	if len(found.deltas)+len(found.batches)+len(corruption) > 0 {
		s.registerSource(&s.recoveredSource)
	}
	return found, nil
}

// recoverSpool queues the data that an earlier process left in the spool, and reports corrupt
// records as lost. The caller holds commitMu and sender.mu.
func (s *sender) recoverSpool(found *spoolContents) {
	sp := s.spool
	sp.isLoaded = true
	sp.staleFile = found.file
	sp.nextDeltaID = uint64(len(found.deltas)) + 1
	for _, err := range found.corruption {
		s.log.Error("spool is corrupt, keeping the readable records", "error", err)
		s.recordLoss(&s.recoveredSource, RefusedError{Reason: ReasonDamaged, Field: "spool", Message: err.Error()}, Dropped{})
	}

	values := uint64(0)
	track := func(deltas []*delta) {
		for _, d := range deltas {
			s.trackDelta(d, s.recoveredSource.currentFlushWaitGroup())
			d.dating = guessDating(d)
			sp.frozenBytes += d.memoryBytes()
			values += d.valueCount
		}
	}
	track(found.deltas)
	for _, b := range found.batches {
		track(b.deltas)
		sp.batchesToStore[b] = struct{}{}
	}
	if b := sp.markedBatch; b != nil {
		for _, d := range b.deltas {
			sp.shiftSeconds[d] = sp.mark.ShiftSeconds
		}
	}
	if values > 0 {
		s.stats.Recovered += values
		s.log.Info("spool holds values of an earlier process", "dir", sp.dir, "values", values,
			"batches", len(found.batches), "sketches", len(found.deltas))
	}

	s.queue.readyDeltas = append(found.deltas, s.queue.readyDeltas...)
	s.queue.batchesToResend = append(s.queue.batchesToResend, found.batches...)
	if s.ctx.Err() != nil {
		return // Close has put the deltas of unfinished batches into the queue, and merging would store them twice
	}
	if s.nodeClock.isKnown {
		s.dateWaitingDeltas()
	}
	s.dropExpiredSpoolData(s.now())
	s.enforceMemoryLimit()
}

// emptyValueSource is a valueSource without values. It takes the place of a recorder for the deltas
// that an earlier process left in the spool.
type emptyValueSource struct{}

func (emptyValueSource) drain(int64, sketchConsumer) {}
func (emptyValueSource) rejectNewValues()            {}
func (emptyValueSource) countUnqueuedValues(*Stats)  {}
func (emptyValueSource) isIdle() bool                { return false }

// dropExpiredSpoolData drops queued data that is older than Options.SpoolAge, and batches that have waited in vain
// for a former cluster. It skips batches in flight, which are few. The caller holds sender.mu.
//
// By default nothing else expires. An unsent delta cannot be a duplicate, and the cluster knows best whether it can
// still recognise a batch.
func (s *sender) dropExpiredSpoolData(now time.Time) {
	age := cmp.Or(s.options.SpoolAge, defaultSpoolAge)
	isTooOld := func(createdUnix int64) bool {
		return s.spool != nil && s.options.SpoolAge > 0 && createdUnix < now.Add(-age).Unix()
	}
	drop := func(d *delta, mayBeCounted bool) {
		message := "kept for too long"
		if mayBeCounted {
			message += ", after it was sent without a response: may have been counted"
		}

		s.releaseDelta(d)
		s.recordLossLocally(d.sourceState, RefusedError{Reason: ReasonAge, Sketches: 1, Message: message, Limit: fmt.Sprint(age)}, d.toDropReport())
		s.reportLoss(d.sourceState, ReasonAge, d.toDropReport(), mayBeCounted)
	}

	if s.options.SpoolAge > 0 {
		s.queue.readyDeltas = slices.DeleteFunc(s.queue.readyDeltas, func(d *delta) bool {
			if !isTooOld(int64(d.createdUnix)) {
				return false
			}
			drop(d, false)
			return true
		})
	}

	s.queue.batchesToResend = slices.DeleteFunc(s.queue.batchesToResend, func(b *batch) bool {
		if !isTooOld(b.createdUnix) && !s.hasWaitedInVain(b) {
			return false
		}

		if b.producer == s.producer {
			s.startNextProducer() // the cluster would never get the number of b
		}
		s.finishBatch(b)
		s.restoreLosses(b)
		for _, d := range b.deltas {
			drop(d, true)
		}
		return true
	})
}
