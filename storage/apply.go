package storage

import (
	"context"
	"fmt"
	"slices"
)

// Apply applies one log entry and returns one outcome per batch. Entries at or below the applied
// index are skipped and return nil, so the log can be replayed. Apply is deterministic: members
// that apply the same entries have the same content. After an error the member must stop.
func (db *DB) Apply(e *Entry) ([]Outcome, error) {
	if db.readOnly {
		return nil, ErrReadOnly
	}
	db.waitForHeadCapacity()
	db.mu.Lock()
	defer db.mu.Unlock()
	if err := db.stoppedError(); err != nil {
		return nil, err
	}
	if e.Index <= db.appliedState.index {
		return nil, nil
	}
	format, removals := db.cluster.Format, len(db.currentHead.segmentsBeforeRemovals)
	outcomes, err := db.applyEntry(e)
	if err != nil {
		return nil, fmt.Errorf("storage: entry %d: %w", e.Index, err)
	}
	// A member that restarts without a quorum reads the tokens and the format from its file.
	if e.Kind == KindToken || e.Kind == KindFormat && e.Format > format {
		db.requestFlush()
	}
	if len(db.currentHead.segmentsBeforeRemovals) > removals {
		outcomes[0].Removal.flush = db.Flush
		if db.flushInterval > 0 {
			db.requestFlush()
		}
	}
	db.notifyApplied()
	return outcomes, nil
}

// notifyApplied wakes the callers of WaitApplied, and starts a flush if the head is full. DB.mu is held.
func (db *DB) notifyApplied() {
	db.indexWaiters = slices.DeleteFunc(db.indexWaiters, func(w indexWaiter) bool {
		if w.index > db.appliedState.index {
			return false
		}
		close(w.appliedCh)
		return true
	})
	if db.currentHead.totalBytes() > db.headLimitBytes && db.frozenHead == nil {
		db.requestFlush()
	}
}

// SetConfiguration records the Raft configuration in the log entry at index, which then counts as
// applied. The next flush stores it. A configuration at or below the applied index is still
// recorded if it is newer than the current one.
func (db *DB) SetConfiguration(index, term uint64, conf []byte) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.stoppedError() != nil {
		return // the DB has stopped, and the next Apply returns the error
	}
	if index > db.raftConfig.index {
		db.raftConfig = raftConfiguration{index: index, encoded: slices.Clone(conf)}
		db.currentHead.needsFlush = true
	}
	if index > db.appliedState.index {
		db.setAppliedIndex(index, term)
		db.notifyApplied()
	}
}

// Configuration returns the last Raft configuration passed to SetConfiguration, or nil.
func (db *DB) Configuration() []byte {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.raftConfig.encoded
}

// ConfigurationIndex returns the index with which Configuration was set, or 0 if there is none.
func (db *DB) ConfigurationIndex() uint64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.raftConfig.index
}

// Applied returns index and term of the last entry that was applied.
func (db *DB) Applied() (index, term uint64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.appliedState.index, db.appliedState.term
}

// ClockMs returns the log clock, in unix milliseconds.
func (db *DB) ClockMs() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.appliedState.clockMs
}

// Cluster returns the cluster settings, and false before KindInit has been applied.
func (db *DB) Cluster() (Cluster, bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.cluster, db.cluster.ID != ""
}

// currentCatalogue returns the catalogue, which Replace may replace at any time.
func (db *DB) currentCatalogue() *catalogue {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.catalogue
}

// indexWaiter is a pending WaitApplied call. appliedCh is closed once index is applied.
type indexWaiter struct {
	index     uint64
	appliedCh chan struct{}
}

// WaitApplied returns once the entry at index is applied.
func (db *DB) WaitApplied(ctx context.Context, index uint64) error {
	db.mu.Lock()
	if err := db.stoppedError(); err != nil || db.appliedState.index >= index {
		db.mu.Unlock()
		return err
	}
	w := indexWaiter{index, make(chan struct{})}
	db.indexWaiters = append(db.indexWaiters, w)
	db.mu.Unlock()
	select {
	case <-w.appliedCh:
		return nil
	case <-db.stopped:
		return db.stoppedError()
	case <-ctx.Done():
		db.mu.Lock()
		defer db.mu.Unlock()
		db.indexWaiters = slices.DeleteFunc(db.indexWaiters, func(o indexWaiter) bool { return o == w })
		return ctx.Err()
	}
}

// HeadBytes returns the size of the current head and the size that triggers a flush.
func (db *DB) HeadBytes() (current, limit int64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.currentHead.totalBytes(), db.headLimitBytes
}
