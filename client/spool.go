package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
)

const (
	// spoolIdleInterval is how long a resolved batch may stay in the spool when nothing else needs
	// writing. A smaller value causes more commits. A larger one causes more batches to be resent
	// after a crash, which the cluster deduplicates.
	spoolIdleInterval = time.Second

	// The delay before retrying a failed spool write doubles from spoolRetryMin to spoolRetryMax.
	spoolRetryMin = time.Second
	spoolRetryMax = 30 * time.Second
)

// spooler mirrors the unresolved deltas and batches in the spool file.
//
// A delta is in the spool from its drain until it is resolved or put into a batch. A batch is in
// the spool from before its first attempt until it is resolved. A single commit replaces deltas
// with their batch. After a crash the spool therefore holds each value once: in a delta that was
// never sent, or in a batch that is resent under its original producer ID and sequence number.
//
// All spooled data is also in memory. After a write error, a new file is written from memory.
type spooler struct {
	dir   string
	store record.Store
	wake  chan struct{}

	commitMu sync.Mutex // held during a commit

	// The remaining fields are guarded by sender.mu.
	nextID       uint64
	deltas       map[*delta]struct{} // deltas that the file should hold as delta records
	batches      map[*batch]struct{}
	dirtyDeltas  map[*delta]struct{} // deltas added, changed or removed since the last commit
	dirtyBatches map[*batch]struct{}
	commitDone   chan struct{} // closed and replaced after each commit attempt
	commitErr    error         // error of the last commit; nil if it succeeded
	retryDelay   time.Duration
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
	sp = &spooler{
		dir: dir, store: store, wake: make(chan struct{}, 1), nextID: 1, commitDone: make(chan struct{}),
		deltas: make(map[*delta]struct{}), batches: make(map[*batch]struct{}),
		dirtyDeltas: make(map[*delta]struct{}), dirtyBatches: make(map[*batch]struct{}),
	}
	if len(found.Records) > 0 || len(found.Damage) > 0 {
		s.register(&s.recovered)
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
	s.expireSpooled(time.Now())
	s.enforceMemoryLimit()
	s.dispatch()
	return nil
}

// unbatchedDeltas yields all deltas that are not yet in a batch. The caller holds sender.mu.
func (s *sender) unbatchedDeltas() func(yield func(*delta) bool) {
	return func(yield func(*delta) bool) {
		for _, d := range s.queue.ready {
			if !yield(d) {
				return
			}
		}
		for a := range s.accounts {
			for _, d := range a.held {
				if !yield(d) {
					return
				}
			}
		}
	}
}

// spoolDelta schedules the current state of d to be written to the spool. The caller holds
// sender.mu.
func (s *sender) spoolDelta(d *delta) {
	sp := s.spool
	if sp == nil {
		return
	}
	if d.id == 0 {
		d.id = sp.nextID
		sp.nextID++
	}
	sp.deltas[d] = struct{}{}
	sp.dirtyDeltas[d] = struct{}{}
	sp.requestCommit()
}

// unspoolDelta schedules the removal of d from the spool. The caller holds sender.mu.
func (s *sender) unspoolDelta(d *delta) {
	if sp := s.spool; sp != nil {
		delete(sp.deltas, d)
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
	b.upToDate = false
	sp.batches[b] = struct{}{}
	sp.dirtyBatches[b] = struct{}{}
	sp.requestCommit()
}

// unspoolBatch schedules the removal of b from the spool. The caller holds sender.mu.
func (s *sender) unspoolBatch(b *batch) {
	if sp := s.spool; sp != nil {
		delete(sp.batches, b)
		sp.dirtyBatches[b] = struct{}{}
	}
}

func (s *spooler) requestCommit() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// awaitSpooled waits until b may be sent, which is normally once the spool has committed it. It
// returns false if the client is closed first.
func (s *sender) awaitSpooled(b *batch) bool {
	for {
		s.mu.Lock()
		sp := s.spool
		if sp == nil || b.upToDate || sp.commitErr != nil && s.bypassSpool(b) {
			s.mu.Unlock()
			return true
		}
		if _, ok := sp.batches[b]; !ok { // the batch was numbered before the spool was opened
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

// bypassSpool prepares b to be sent while the spool cannot be written, and reports whether it may
// be sent. Deltas that the file may hold go back to the queue, since they would be sent again after
// a crash. The remaining deltas are only in memory, so a crash can lose them but not duplicate
// them. A void batch must wait for the spool. The caller holds sender.mu.
func (s *sender) bypassSpool(b *batch) bool {
	if b.void {
		return false
	}
	var rest []*delta
	var entries []record.Entry
	var kept []*delta
	for i, d := range b.deltas {
		if d.stored {
			kept = append(kept, d)
			continue
		}
		rest, entries = append(rest, d), append(entries, b.entries[i])
	}
	b.deltas, b.entries = rest, entries
	s.unspoolBatch(b)
	for _, d := range kept {
		s.spoolDelta(d)
	}
	s.queue.ready = append(kept, s.queue.ready...)
	return true
}

// runSpool is the goroutine that commits changes to the spool.
func (s *sender) runSpool() {
	sp := s.spool
	timer := time.NewTimer(spoolIdleInterval)
	defer timer.Stop()
	for {
		wake := sp.wake
		wait := spoolIdleInterval
		s.mu.Lock()
		if sp.commitErr != nil {
			wake, wait = nil, sp.retryDelay // back off rather than retry for every new sketch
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
	j := sp.beginCommit()
	s.mu.Unlock()
	if j.isEmpty() {
		return nil
	}
	var err error
	swapped := true
	if j.rewrite {
		swapped, err = sp.store.Rewrite(j.put)
	} else {
		err = sp.store.Commit(j.put, j.remove)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	was := sp.commitErr
	sp.finishCommit(j, swapped, err)
	switch {
	case err != nil && was == nil:
		s.log.Error("spool cannot be written, new values are in memory only", "dir", sp.dir, "error", err)
	case err == nil && was != nil:
		s.log.Info("spool is writable again", "dir", sp.dir)
		s.dispatch()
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

// syncSpool drains all sources and commits the spool. It implements Client.Sync.
func (s *sender) syncSpool(ctx context.Context) error {
	s.mu.Lock()
	sp, closed, accounts, open := s.spool, s.closed, s.listAccounts(), s.openBucket
	s.mu.Unlock()
	switch {
	case closed:
		return ErrClosed
	case sp == nil:
		return ErrNoSpool
	}
	s.drainMu.Lock()
	for _, a := range accounts {
		s.drain(a, open)
	}
	s.drainMu.Unlock()
	done := make(chan error, 1)
	s.mu.Lock()
	if s.ctx.Err() != nil {
		s.mu.Unlock()
		return ErrClosed
	}
	s.wg.Go(func() { done <- s.commitSpool() }) // a commit in progress may predate the drain
	s.mu.Unlock()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
