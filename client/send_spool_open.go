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
		}
	}

	sp.commitMu.Lock()
	defer sp.commitMu.Unlock()
	if sp.isLoaded {
		return fmt.Errorf("client: spool %s is already open, cannot also open %s: a client has one spool", sp.dir, dir)
	}

	found, err := s.loadSpool(store)
	if err == nil {
		_, err = store.Rewrite(found.records) // commits need an intact file, and the copy is compact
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

	if found != nil {
		for _, b := range found.batches {
			// Without the rewrite, the batch may be a commit that never became durable.
			b.isCurrentInSpool = writeErr == nil
		}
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
	s.spool.isLoadedDuringClose = s.closed
	s.recoverSpool(found)
	return nil
}

// spoolContents is the data that an earlier process left in the spool.
type spoolContents struct {
	deltas     []*delta // oldest first, with the keys 1, 2, and so on
	batches    []*batch
	corruption []error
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
			bucketStart: e.Start, widenedBucketSeconds: int32(e.Width), createdUnix: createdUnix,
			valueCount: e.Count, encodedSketch: e.Sketch, precision: uint8(e.Precision),
			deltaSpoolState: deltaSpoolState{mayBeInSpool: true, isInSpool: true},
		}
	}

	found := &spoolContents{}
	corruption, err := store.Load(func(r record.Record) {
		switch r := r.(type) {
		case *record.Delta:
			found.deltas = append(found.deltas, newDelta(r.Entry, r.Created))
		case *record.Batch:
			b := &batch{
				producer: &producer{id: r.Producer, nextSeq: math.MaxUint64, seqsFinishedOutOfOrder: make(map[uint64]struct{})},
				seq:      r.Seq, clusterClockMs: r.SeenMs, createdUnix: r.Created, wasRejected: r.Void, maybeIngested: true,
				isRecovered: true,
				clusterInfo: clusterInfo{id: r.ClusterID}, encodedDeltas: r.Entries, mayBeInSpool: true,
			}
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
	sp.isLoaded, sp.mayHaveRecords = true, true
	sp.nextDeltaID = uint64(len(found.deltas)) + 1
	for _, err := range found.corruption {
		s.log.Error("spool is corrupt, keeping the readable records", "error", err)
		s.recordLoss(&s.recoveredSource, RefusedError{Reason: ReasonDamaged, Field: "spool", Message: err.Error()}, Dropped{})
	}

	values := uint64(0)
	track := func(deltas []*delta) {
		for _, d := range deltas {
			d.flushWaitGroup = s.recoveredSource.currentFlushWaitGroup()
			d.flushWaitGroup.pendingDeltaCount++
			d.flushWaitGroup.pendingValueCount += d.valueCount
			d.dating = s.guessDating(d)
			s.queue.pendingBytes += d.memoryBytes()
			values += d.valueCount
		}
	}
	track(found.deltas)
	for _, b := range found.batches {
		track(b.deltas)
		sp.batchesToStore[b] = struct{}{}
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

// dropExpiredSpoolData drops queued data that is older than Options.SpoolAge. It skips batches in
// flight, which are few. The caller holds sender.mu.
func (s *sender) dropExpiredSpoolData(now time.Time) {
	if s.spool == nil || s.options.SpoolAge < 0 {
		return
	}
	age := cmp.Or(s.options.SpoolAge, defaultSpoolAge)
	oldest := now.Add(-age).Unix()
	drop := func(d *delta, mayBeCounted bool) {
		message := "in the spool for too long"
		if mayBeCounted {
			message += ", after it was sent without a response: may have been counted"
		}

		s.releaseDelta(d)
		s.recordLossLocally(d.sourceState, RefusedError{Reason: ReasonAge, Sketches: 1, Message: message, Limit: fmt.Sprint(age)}, d.toDropReport())
		s.reportLoss(d.sourceState, ReasonAge, d.toDropReport(), mayBeCounted)
	}
	ready := s.queue.readyDeltas[:0]
	for _, d := range s.queue.readyDeltas {
		// By default, unsent deltas do not expire: sending them late cannot cause a duplicate.
		if d.createdUnix >= oldest || s.options.SpoolAge == 0 {
			ready = append(ready, d)
			continue
		}
		drop(d, false)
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
		s.restoreLosses(b)
		if b.producer == s.producer {
			s.startNextProducer() // b would hold up the window of this one for ever
		}
		for _, d := range b.deltas {
			drop(d, true)
		}
	}
	clear(s.queue.batchesToResend[len(replays):])
	s.queue.batchesToResend = replays
}
