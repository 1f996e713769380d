package storage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// Flush writes everything applied before the call to the file, in one fsynced transaction. It then
// performs due rollups and expiry, possibly in further transactions. After it returns nil, the log
// up to that point is no longer needed. ctx cancels only the wait for another flush, not a running
// one.
func (db *DB) Flush(ctx context.Context) error {
	if db.readOnly {
		return ErrReadOnly
	}
	if err := db.lockWriter(ctx); err != nil {
		return err
	}
	defer db.unlockWriter()
	return db.flushAndMaintain(func() bool { return !db.isClosing() && !db.isHeadFillingUp() })
}

// flushAndMaintain is Flush with writeLock held. It asks mayMaintain before each further transaction.
func (db *DB) flushAndMaintain(mayMaintain func() bool) error {
	changedSets, err := db.planTotals()
	if err != nil {
		return db.fail(err)
	}
	h := db.freezeHead(changedSets)
	if h == nil {
		return nil
	}
	if db.onFrozen != nil {
		db.onFrozen()
	}

	began := time.Now()
	written, err := db.flusher.writeHead(db.file, h, db.maintenanceRowsPerTx, db.testHookBeforeCommit)
	if err != nil {
		return db.fail(err)
	}
	info := FlushInfo{time.Since(began), h.totalBytes(), written.rowsWritten, written.rowsRolledUp, written.rowsDropped}
	db.endWrite()
	db.reportPlannedRemovals(h)

	index := h.stateAtFreeze.index // the head's memory can be freed during maintenance
	for db.flusher.canMaintain() && mayMaintain() {
		db.beginMaintenance()
		step, err := db.flusher.maintain(db.file, db.maintenanceRowsPerTx)
		if err != nil {
			return db.fail(err)
		}
		db.endWrite()
		info.RowsRolledUp += step.rowsRolledUp
		info.RowsDropped += step.rowsDropped
	}

	if damage := db.findDeletion(); damage != nil {
		db.health.recordDamage(db.file, damage, false)
	}
	db.flushCounters.recordFlush(info)
	if db.onFlush != nil {
		db.onFlush(info)
	}

	// Apply requests no flush for a head that fills up while another is frozen.
	if size, limit := db.HeadBytes(); size > limit || db.flusher.hasMaintenanceBacklog && db.flushInterval > 0 && !db.isHeadFillingUp() {
		db.requestFlush()
	}
	db.log.Debug("flushed", "index", index, "bytes", info.Bytes, "rows", info.RowsWritten, "rolled_up", info.RowsRolledUp,
		"dropped", info.RowsDropped, "took", info.Took)
	return nil
}

// reportPlannedRemovals publishes the results of a head that is committed. writeLock is held.
func (db *DB) reportPlannedRemovals(h *head) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	for _, s := range h.segmentsBeforeRemovals {
		s.run.finishSegment(db.log)
	}
}

// flushUntil flushes until a condition holds. It tests the condition with DB.mu held.
func (db *DB) flushUntil(ctx context.Context, condition func() bool) error {
	for {
		db.mu.RLock()
		holds, err := condition(), db.stoppedError()
		db.mu.RUnlock()
		if err != nil || holds {
			return err
		}

		if err := db.Flush(ctx); err != nil {
			return fmt.Errorf("wait for a delete: %w", err)
		}
	}
}

// FlushForTruncation flushes, and then commits an empty transaction. If bbolt's newest meta page is
// damaged, bbolt silently opens the previous transaction, which must not need truncated log entries.
func (db *DB) FlushForTruncation(ctx context.Context) error {
	if err := db.Flush(ctx); err != nil {
		return err
	}
	if err := db.lockWriter(ctx); err != nil {
		return err
	}
	defer db.unlockWriter()
	if err := newRowTx(db.flusher.catalogue, Cluster{}, state{}, state{}).update(db.file, func() error { return nil }); err != nil {
		return db.fail(err)
	}
	return nil
}

// freezeHead moves the current head to DB.frozenHead, starts a new head, and records the state as
// of the frozen head's last entry. It returns a nil head if there is nothing to write. writeLock is
// held.
func (db *DB) freezeHead(changedSets []*totalSet) *head {
	db.mu.Lock()
	defer db.mu.Unlock()
	if len(changedSets) == 0 && db.flusher.isUpToDate(db.appliedState.index, db.raftConfig.index) {
		return nil
	}
	db.frozenHead, db.lastFlushIndex = db.freeze(changedSets), db.appliedState.index
	return db.frozenHead
}

// beginMaintenance tells backpressure that the next flush must wait until endWrite. writeLock is held.
func (db *DB) beginMaintenance() {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.maintenanceRunning = true
}

// endWrite publishes the state of the file after a flush or maintenance, and wakes an Apply that is
// blocked on a full head. writeLock is held.
func (db *DB) endWrite() {
	db.mu.Lock()
	db.publishFlushedState()
	db.wakeWaiters()
	db.mu.Unlock()
	db.releaseMapped(db.file)
}

func (db *DB) releaseMapped(file *boltfile.File) {
	if err := file.ReleaseMapped(); err != nil {
		// harmless: the kernel reclaims the pages when it needs them
		db.log.Debug("cannot release mapped pages of the state file", "error", err)
	}
}

// isClosing reports whether Close is waiting for background work to end.
func (db *DB) isClosing() bool {
	select {
	case <-db.stopFlushLoop:
		return true
	default:
		return false
	}
}

// flushLoop flushes periodically and on request, and builds totals in between.
func (db *DB) flushLoop() {
	var staggered, tick <-chan time.Time
	// buildUntil limits the totals builder. Once totalsBuilderTxCount reaches it, the builder
	// pauses until the next tick.
	var buildUntil int64
	if db.flushInterval > 0 {
		staggered = time.After(cmp.Or(db.firstFlushDelay, db.flushInterval))
	}
	onTick := func() {
		db.hasRecentRemoval.Store(false)
		if db.shouldDeferFlush() {
			db.premergeLargeBuckets()
		} else if db.hasDataToFlush() {
			_ = db.Flush(context.Background()) // a failed flush has already been reported
		}
		buildUntil = db.totalsBuilderTxCount.Load() + totalsBuilderTxPerTick
	}
	for {
		select {
		case <-db.stopFlushLoop:
			return
		case <-db.stopped:
			return
		case <-db.flushRequests:
			_ = db.Flush(context.Background()) // a failed flush has already been reported

			// The next removal would wait for the builder, and then undo its work.
			if db.hasRecentRemoval.Load() {
				buildUntil = 0
			}
		case <-staggered:
			tick = time.Tick(db.flushInterval)
			onTick()
		case <-tick:
			onTick()
		}
		// a failure has already been reported
		_ = db.archiveIfDue()
		_ = db.buildTotals(int(buildUntil - db.totalsBuilderTxCount.Load()))
	}
}

// requestFlush signals the background goroutine to flush. It does not block.
func (db *DB) requestFlush() { signal(db.flushRequests) }

func (db *DB) hasDataToFlush() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.isFlushDue()
}

// shouldDeferFlush reports whether the periodic flush should wait for the next tick.
func (db *DB) shouldDeferFlush() bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.tryDeferFlush()
}

// premergeLargeBuckets merges the deltas of each head bucket that has many, and caches the result.
// It runs when a flush is deferred, so that the delay does not slow down queries. The next flush
// reuses the cached sketches.
func (db *DB) premergeLargeBuckets() {
	db.mu.RLock()
	h, names, precision := db.currentHead, db.catalogue, db.cluster.Precision
	large := slices.Clip(h.largeBuckets)
	db.mu.RUnlock()
	premergeBuckets(large, db.mu.RLocker(), names, precision)
}

// isHeadFillingUp reports whether maintenance should yield to the next flush.
func (db *DB) isHeadFillingUp() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.flushInterval > 0 && db.shouldMaintenanceYield(db.fullHeadBytes())
}

// HeadBytes returns the size of the current head and the size that triggers a flush.
func (db *DB) HeadBytes() (current, limit int64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.currentHead.totalBytes(), db.fullHeadBytes()
}

// fullHeadBytes returns the head size that triggers a flush. DB.mu is held.
func (db *DB) fullHeadBytes() int64 { return db.headLimitBytes + db.headGrowthBytes }

// SetHeadGrowth makes the head larger than Options.HeadLimit by the given size. The sizes at which writes are
// rejected and at which Apply blocks rise by the same number of bytes.
func (db *DB) SetHeadGrowth(bytes int64) {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.headGrowthBytes = bytes
}
