package storage

import (
	"math"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// defaultRowsPerTx is how many rows one transaction may roll up, delete or expire. A larger
	// value works off a backlog in fewer transactions, but each takes longer and needs more memory.
	//
	// It also sets the budget for all transactions of a flush: defaultRowsPerTx, plus twice the
	// number of rows that the flush wrote.
	defaultRowsPerTx = 1 << 16

	// smallHeadRows is the largest flush, in rows, that shares its transaction with maintenance.
	// That maintenance is limited to smallHeadRows rows too. A small store thus needs only one
	// transaction per flush. A larger flush commits first, which releases the head's memory sooner.
	smallHeadRows = 1 << 12

	// maxRollupLagSeconds is how far, in seconds, rollups may lag the log clock while the head is
	// filling up quickly. The lag affects only query speed, because queries read finer rows
	// instead.
	maxRollupLagSeconds = 600
)

// runMaintenance performs the rollups, packing, deletes and expiry that a flush left over, in
// separate transactions. The flushed head has been released by then. writeLock is held.
func (db *DB) runMaintenance(file *boltfile.File, f *flusher, info *FlushInfo) error {
	left := f.flushRowBudget - f.rowsRolledUp - f.rowsPacked - f.rowsDropped - f.rowsScanned
	for db.fileCache.hasMaintenanceBacklog && left > 0 {
		if !db.tryBeginMaintenance() {
			return nil
		}
		step := newFlusher(db, db.newMaintenanceHead())
		step.isMaintenance, step.txRowBudget = true, min(left, max(1, db.maintenanceRowsPerTx))
		err := step.run(file)
		db.mu.Lock()
		db.maintenanceRunning = false
		db.wakeBlockedApply()
		if err == nil {
			db.nextRollupAt, db.flushedState = step.nextRollupAt, step.newState
		}
		db.mu.Unlock()
		if err != nil {
			return err
		}
		db.releaseMappedPages(file)
		left -= max(1, step.rowsRolledUp+step.rowsPacked+step.rowsDropped+step.rowsScanned)
		info.RowsRolledUp += step.rowsRolledUp
		info.RowsDropped += step.rowsDropped
	}
	return nil
}

// releaseMappedPages drops the file's mapped pages from the resident memory of the process.
func (db *DB) releaseMappedPages(file *boltfile.File) {
	if err := file.ReleaseMapped(); err != nil {
		// harmless: the kernel reclaims the pages when it needs them
		db.log.Debug("cannot release mapped pages of the state file", "error", err)
	}
}

// tryBeginMaintenance sets DB.maintenanceRunning and returns true, unless the DB is closing or the
// head is filling up.
func (db *DB) tryBeginMaintenance() bool {
	select {
	case <-db.stopFlushLoop:
		return false
	default:
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	db.maintenanceRunning = !db.isHeadFillingUp()
	return db.maintenanceRunning
}

// newMaintenanceHead returns an empty head whose state equals the file's.
func (db *DB) newMaintenanceHead() *head {
	h, d := newHead(), &db.fileCache
	h.stateAtFreeze, h.cluster, h.raftConfig.index = d.state, d.cluster, d.raftConfigIndex
	return h
}

// isHeadFillingUp reports whether maintenance should yield to the next flush. DB.mu is held.
func (db *DB) isHeadFillingUp() bool {
	switch {
	case len(db.flushedState.pendingRemovals) > 0: // queries are waiting for these deletes
		return false
	case db.flushInterval <= 0 || db.currentHead.totalBytes() <= db.headLimitBytes/4 || len(db.flushedState.rolledUpUntil) < 2:
		return false
	case db.currentHead.totalBytes() > db.headLimitBytes:
		return true
	}
	due := db.flushedState.clockMs/1000 - int64(window.SealGrace.Seconds())
	return due-db.flushedState.rolledUpUntil[1] < maxRollupLagSeconds
}

// maxPackDelaySeconds limits how long late fleet rows can postpone packing, which regroups a
// completed span's rows by metric. A row that arrives after packing forces a rewrite, which leaves
// a page less full. Prometheus sends at most two hours of backlog after an outage. A longer delay
// would cost queries more seeks.
const maxPackDelaySeconds = 2 * 3600

// packCompletedFleetRows moves the fleet rows of finished spans from the recent table, which is
// ordered by time, to the packed table, which keeps a metric's rows together. It stays within the
// transaction's row budget, and stops at a corrupt block.
func (f *flusher) packCompletedFleetRows() {
	d := &f.db.fileCache
	if !f.isMaintenance || d.oldestFlushedRowByTier == nil {
		d.oldestFlushedRowByTier = make([]int64, len(f.tiers))
		for tier := range f.tiers {
			d.oldestFlushedRowByTier[tier] = f.fleetTable(tier).OldestRecent
		}
	}
	for tier, t := range f.tiers {
		closed := f.newState.lateDataCutoff(tier)
		abandoned := closed - maxPackDelaySeconds
		moved, done, err := f.fleetTable(tier).Pack(abandoned, min(closed, max(abandoned, d.oldestFlushedRowByTier[tier])), f.txRowBudget-f.rowsPacked)
		f.rowsPacked += moved
		if err != nil {
			f.db.logCorruptionOnce(newDamagedError(rows.RecentTable(t.Width), "rows to be packed", err))
		} else if !done {
			f.hasMaintenanceBacklog = true
		}
	}
}

// lateDataCutoff returns the time before which a tier receives only late values.
func (s *state) lateDataCutoff(tier int) int64 {
	if tier > 0 {
		return s.rolledUpUntil[tier]
	}
	return s.clockMs/1000 - int64(window.SealGrace.Seconds())
}

// dropExpiredRows deletes rows that have expired and are rolled up, oldest first, within the
// transaction's row budget.
func (f *flusher) dropExpiredRows() {
	nodes, fleets := f.newState.rowDropCutoffs(false), f.newState.rowDropCutoffs(true)
	note := func(n int, done bool) {
		f.rowsDropped += n
		f.hasMaintenanceBacklog = f.hasMaintenanceBacklog || !done
	}
	for tier := range f.tiers {
		if nodes[tier] > window.MinTime {
			note(f.nodeRows(tier).Drop(math.MinInt64, nodes[tier], f.txRowBudget-f.rowsDropped))
		}
		if fleets[tier] > window.MinTime {
			note(f.fleetTable(tier).Drop(fleets[tier], f.txRowBudget-f.rowsDropped))
		}
	}
}
