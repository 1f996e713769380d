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

	// The remaining fields are guarded by Client.mu.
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
func (c *Client) openSpool(dir string) error {
	c.spoolOpenMu.Lock()
	defer c.spoolOpenMu.Unlock()
	c.mu.Lock()
	s, closed := c.spool, c.closed
	c.mu.Unlock()
	switch {
	case closed:
		return ErrClosed
	case s != nil && s.dir == dir:
		return nil
	case s != nil:
		return fmt.Errorf("client: spool %s is already open, cannot also open %s: a client has one spool", s.dir, dir)
	}
	store, found, err := record.Open(dir)
	if err != nil {
		return err
	}
	s = &spooler{
		dir: dir, store: store, wake: make(chan struct{}, 1), nextID: 1, commitDone: make(chan struct{}),
		deltas: make(map[*delta]struct{}), batches: make(map[*batch]struct{}),
		dirtyDeltas: make(map[*delta]struct{}), dirtyBatches: make(map[*batch]struct{}),
	}
	if len(found.Records) > 0 || len(found.Damage) > 0 {
		c.register(&c.recovered)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return errors.Join(ErrClosed, store.Close())
	}
	c.spool = s
	c.recoverSpool(found)
	for d := range c.unbatchedDeltas() {
		c.spoolDelta(d)
	}
	c.wg.Go(c.runSpool)
	c.expireSpooled(time.Now())
	c.enforceMemoryLimit()
	c.dispatch()
	return nil
}

// unbatchedDeltas yields all deltas that are not yet in a batch. The caller holds Client.mu.
func (c *Client) unbatchedDeltas() func(yield func(*delta) bool) {
	return func(yield func(*delta) bool) {
		for _, d := range c.queue.ready {
			if !yield(d) {
				return
			}
		}
		for a := range c.accounts {
			for _, d := range a.held {
				if !yield(d) {
					return
				}
			}
		}
	}
}

// spoolDelta schedules the current state of d to be written to the spool. The caller holds
// Client.mu.
func (c *Client) spoolDelta(d *delta) {
	s := c.spool
	if s == nil {
		return
	}
	if d.id == 0 {
		d.id = s.nextID
		s.nextID++
	}
	s.deltas[d] = struct{}{}
	s.dirtyDeltas[d] = struct{}{}
	s.requestCommit()
}

// unspoolDelta schedules the removal of d from the spool. The caller holds Client.mu.
func (c *Client) unspoolDelta(d *delta) {
	if s := c.spool; s != nil {
		delete(s.deltas, d)
		s.dirtyDeltas[d] = struct{}{}
	}
}

// spoolBatch schedules b to replace its deltas in the spool. The caller holds Client.mu.
func (c *Client) spoolBatch(b *batch) {
	s := c.spool
	if s == nil {
		return
	}
	for _, d := range b.deltas {
		c.unspoolDelta(d)
	}
	b.upToDate = false
	s.batches[b] = struct{}{}
	s.dirtyBatches[b] = struct{}{}
	s.requestCommit()
}

// unspoolBatch schedules the removal of b from the spool. The caller holds Client.mu.
func (c *Client) unspoolBatch(b *batch) {
	if s := c.spool; s != nil {
		delete(s.batches, b)
		s.dirtyBatches[b] = struct{}{}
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
func (c *Client) awaitSpooled(b *batch) bool {
	for {
		c.mu.Lock()
		s := c.spool
		if s == nil || b.upToDate || s.commitErr != nil && c.bypassSpool(b) {
			c.mu.Unlock()
			return true
		}
		if _, ok := s.batches[b]; !ok { // the batch was numbered before the spool was opened
			c.mu.Unlock()
			return true
		}
		tried := s.commitDone
		c.mu.Unlock()
		select {
		case <-tried:
		case <-c.ctx.Done():
			return false
		}
	}
}

// bypassSpool prepares b to be sent while the spool cannot be written, and reports whether it may
// be sent. Deltas that the file may hold go back to the queue, since they would be sent again after
// a crash. The remaining deltas are only in memory, so a crash can lose them but not duplicate
// them. A void batch must wait for the spool. The caller holds Client.mu.
func (c *Client) bypassSpool(b *batch) bool {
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
	c.unspoolBatch(b)
	for _, d := range kept {
		c.spoolDelta(d)
	}
	c.queue.ready = append(kept, c.queue.ready...)
	return true
}

// runSpool is the goroutine that commits changes to the spool.
func (c *Client) runSpool() {
	s := c.spool
	timer := time.NewTimer(spoolIdleInterval)
	defer timer.Stop()
	for {
		wake := s.wake
		wait := spoolIdleInterval
		c.mu.Lock()
		if s.commitErr != nil {
			wake, wait = nil, s.retryDelay // back off rather than retry for every new sketch
		}
		c.mu.Unlock()
		timer.Reset(wait)
		select {
		case <-c.ctx.Done():
			return // Close makes the final commit
		case <-wake:
		case <-timer.C:
		}
		_ = c.commitSpool() // commitSpool logs its error, and the next iteration retries
	}
}

// commitSpool writes the pending changes to the spool file. Concurrent calls are serialised.
func (c *Client) commitSpool() error {
	s := c.spool
	s.commitMu.Lock()
	defer s.commitMu.Unlock()
	c.mu.Lock()
	j := s.beginCommit()
	c.mu.Unlock()
	if j.isEmpty() {
		return nil
	}
	var err error
	swapped := true
	if j.rewrite {
		swapped, err = s.store.Rewrite(j.put)
	} else {
		err = s.store.Commit(j.put, j.remove)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	was := s.commitErr
	s.finishCommit(j, swapped, err)
	switch {
	case err != nil && was == nil:
		c.log.Error("spool cannot be written, new values are in memory only", "dir", s.dir, "error", err)
	case err == nil && was != nil:
		c.log.Info("spool is writable again", "dir", s.dir)
		c.dispatch()
	}
	return err
}

// closeSpool makes a final commit and closes the file. It reports whether the file holds all unsent
// data.
func (c *Client) closeSpool() (spooled bool, err error) {
	if c.spool == nil {
		return false, nil
	}
	err = c.commitSpool()
	spooled = err == nil
	return spooled, joinErrors(err, c.spool.store.Close())
}

// spoolError returns the error of the last commit, or nil if it succeeded or there is no spool.
func (c *Client) spoolError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.spool == nil {
		return nil
	}
	return c.spool.commitErr
}

// Sync makes all values added before the call durable. When it returns nil, each of them is either
// ingested by the cluster or on disk in the spool. Without Sync, values become durable shortly
// after their bucket ends. It returns ErrNoSpool if the client has no spool.
func (c *Client) Sync(ctx context.Context) error {
	c.mu.Lock()
	s, closed, accounts, open := c.spool, c.closed, c.listAccounts(), c.openBucket
	c.mu.Unlock()
	switch {
	case closed:
		return ErrClosed
	case s == nil:
		return ErrNoSpool
	}
	c.drainMu.Lock()
	for _, a := range accounts {
		c.drain(a, open)
	}
	c.drainMu.Unlock()
	done := make(chan error, 1)
	c.mu.Lock()
	if c.ctx.Err() != nil {
		c.mu.Unlock()
		return ErrClosed
	}
	c.wg.Go(func() { done <- c.commitSpool() }) // a commit in progress may predate the drain
	c.mu.Unlock()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
