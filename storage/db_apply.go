package storage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
)

// Apply applies one log entry and returns one outcome per batch. Entries at or below the applied
// index are skipped and return nil, so the log can be replayed. Apply is deterministic: members
// that apply the same entries have the same content. After an error the member must stop, unless
// the DB has halted; see Health.
func (db *DB) Apply(e *Entry) ([]Outcome, error) {
	if db.readOnly {
		return nil, ErrReadOnly
	}
	mayProceed := func(db *DB) bool { return !db.isHeadBackedUp(blockingFactor) || db.Health().Halted }
	if err := cmp.Or(db.waitUntil(context.Background(), mayProceed), db.health.haltedError()); err != nil {
		return nil, err
	}

	if db.erasesNamesNow(e) {
		return db.applyErase(e)
	}

	needs, err := db.lockWithNeedsOf(e)
	if err != nil {
		return nil, fmt.Errorf("storage: entry %d: %w", e.Index, err)
	}
	defer db.mu.Unlock()
	if e.Index <= db.appliedState.index {
		return nil, nil
	}

	db.recall(needs)
	format, removals := db.cluster.Format, len(db.currentHead.segmentsBeforeRemovals)
	results, err := db.applyEntry(e)
	if err != nil {
		return nil, fmt.Errorf("storage: entry %d: %w", e.Index, err)
	}

	hasQueuedRemoval := len(db.currentHead.segmentsBeforeRemovals) > removals
	if hasQueuedRemoval {
		db.hasRecentRemoval.Store(true)
	}
	if needsImmediateFlush(e, format, hasQueuedRemoval, db.flushInterval) {
		db.requestFlush()
	}
	db.notifyApplied()
	return db.newOutcomes(results, e.Index), nil
}

// Outcome is the result of applying one batch, write with marks (see Marked), delete or quarantine.
type Outcome struct {
	Status Status
	// Refused is the number of entries that were rejected when the batch was first applied. It is 0
	// if the batch is so old that its record has been dropped.
	Refused uint32
	// Index is the log entry that produced the outcome. A reader that waits for this index sees all
	// data ingested up to it.
	Index uint64
	// Removal is set for KindDelete and KindQuarantine.
	Removal *Removal
}

// newOutcomes copies the results of the entry at index. It returns nil if results is nil.
func (db *DB) newOutcomes(results []commandResult, index uint64) []Outcome {
	if results == nil {
		return nil
	}

	outcomes := make([]Outcome, len(results))
	for i, result := range results {
		outcomes[i] = Outcome{Status: result.status, Refused: result.rejected, Index: index}
		if r := result.removal; r != nil {
			outcomes[i].Removal = &Removal{Refused: r.isRefused, Aligned: r.alignedSpan, Full: r.isFull, Known: r.isKnown}
			if r.counts != nil {
				outcomes[i].Removal.db, outcomes[i].Removal.counts = db, r.counts
			}
		}
	}
	return outcomes
}

// lockWithNeedsOf returns the needs of an entry, and holds DB.mu unless it fails. Damage halts the DB.
func (db *DB) lockWithNeedsOf(e *Entry) (*entryNeeds, error) {
	for {
		needs, err := db.findNeeds(e)
		if isDamage(err) {
			return nil, db.fail(err)
		}
		if err != nil {
			return nil, err
		}

		db.mu.Lock()
		if needs.residents == db.catalogue.residents {
			return needs, nil
		}
		db.mu.Unlock() // metrics or nodes were archived meanwhile
	}
}

func (db *DB) findNeeds(e *Entry) (*entryNeeds, error) {
	db.mu.RLock()
	needs := &entryNeeds{residents: db.catalogue.residents}
	isApplicable := e.Index > db.appliedState.index && db.cluster.ID != ""
	unfinished := db.appliedState.unfinishedRemovals
	var absent absentNames
	if isApplicable && needs.residents.archiveVersion > 0 {
		absent = db.findAbsentNames(e)
	}
	db.mu.RUnlock()

	if !isApplicable || absent.isEmpty() && !involvesRemoval(e, unfinished) {
		return needs, nil
	}

	return needs, db.readCatalogue(context.Background(), func(v *view) error {
		if v.residents != needs.residents {
			return nil // the caller begins again
		}

		return newNeedsFinder(v, needs).findNeedsOfEntry(e, absent)
	})
}

// notifyApplied wakes the callers of WaitApplied, and starts a flush if the head is full. DB.mu is held.
func (db *DB) notifyApplied() {
	db.wakeWaiters()
	if db.currentHead.totalBytes() > db.fullHeadBytes() && db.frozenHead == nil {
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

// WaitApplied returns once the entry at index is applied.
func (db *DB) WaitApplied(ctx context.Context, index uint64) error {
	return db.waitUntil(ctx, func(db *DB) bool { return db.appliedState.index >= index })
}

// Backpressure bounds the memory of the head. The leader rejects writes before they enter the log
// when its head exceeds overloadFactor times Options.HeadLimit, plus the growth (see Overloaded). A
// follower with a slower disk cannot reject committed entries. Its Apply instead blocks until the
// running flush ends, from the size that blockingFactor gives in the same way. This delays the state
// machine but does not change its result.
const (
	overloadFactor = 2
	blockingFactor = 4
)

// isHeadBackedUp reports whether the head exceeds the given multiple of its size limit while the
// next flush cannot start. A running flush, compaction or maintenance transaction blocks the next
// flush. The growth of the limit counts only once, which bounds its memory. DB.mu is held.
func (db *DB) isHeadBackedUp(times int64) bool {
	return (db.frozenHead != nil || db.maintenanceRunning) && db.currentHead.totalBytes() > times*db.headLimitBytes+db.headGrowthBytes
}

// Overloaded reports whether entries arrive faster than they can be flushed: while a flush, maintenance or
// compaction is running, the head exceeds the size that triggers a flush by more than Options.HeadLimit. The
// caller should stop proposing writes.
func (db *DB) Overloaded() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.isHeadBackedUp(overloadFactor)
}
