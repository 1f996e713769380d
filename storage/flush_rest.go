package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// defaultRowsPerTx is how many rows are read to roll up, and how many are dropped,
	// with each flush, beside twice those that it wrote, and how many in one
	// transaction. More makes transactions longer, and keeps more in memory, when
	// there is much to catch up with; less takes more of them.
	defaultRowsPerTx = 1 << 16

	// smallHeadRows of them may share the transaction of a head that has no more than
	// that: small stores need no other. A large head is to leave memory soon.
	smallHeadRows = 1 << 12

	// maxRollupLag, in seconds, is how far rolling up may stay behind the log clock while
	// entries come faster than they can be flushed. Nothing that is asked depends
	// on it but how fast the answer is: what is not rolled up is read from finer
	// rows.
	maxRollupLag = 600
)

// runMaintenance rolls up and drops what a flush has left to do, in transactions of its own:
// the head is in the file by then, and room for the next. turn is held.
func (db *DB) runMaintenance(file *boltfile.File, f *flusher, info *FlushInfo) error {
	left := f.totalBudget - f.rowsRolledUp - f.rowsPacked - f.rowsDropped - f.rowsScanned
	for db.durable.hasBacklog && left > 0 {
		if !db.tryBeginMaintenance() {
			return nil
		}
		step := newFlusher(db, db.emptyStoredHead())
		step.isMaintenance, step.txBudget = true, min(left, max(1, db.rowsPerTx))
		err := step.run(file)
		db.mu.Lock()
		db.maintaining = false
		db.wakeApply()
		if err == nil {
			db.nextRollupAt, db.stored = step.nextRollupAt, step.newState
		}
		db.mu.Unlock()
		if err != nil {
			return err
		}
		db.releaseMapped(file)
		left -= max(1, step.rowsRolledUp+step.rowsPacked+step.rowsDropped+step.rowsScanned)
		info.RowsRolledUp += step.rowsRolledUp
		info.RowsDropped += step.rowsDropped
	}
	return nil
}

// ReleaseMapped lets go of pages of the file that were read.
func (db *DB) releaseMapped(file *boltfile.File) {
	if err := file.ReleaseMapped(); err != nil {
		db.log.Debug("pages of the file stay in memory", "error", err) // until the system wants them
	}
}

// tryBeginMaintenance begins a transaction of tidying, unless something else is due.
func (db *DB) tryBeginMaintenance() bool {
	select {
	case <-db.quit:
		return false
	default:
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	db.maintaining = !db.isHeadFillingUp()
	return db.maintaining
}

// emptyStoredHead is an empty head as of what the file holds.
func (db *DB) emptyStoredHead() *head {
	h, d := newHead(), &db.durable
	h.endState, h.cluster, h.config.index = d.state, d.cluster, d.configIndex
	return h
}

// isHeadFillingUp says that the head is filling up, and that rolling up can wait. DB.mu
// is held.
func (db *DB) isHeadFillingUp() bool {
	switch {
	case len(db.stored.removals) > 0: // questions wait for them
		return false
	case db.flushEvery <= 0 || db.current.bytes <= db.headLimit/4 || len(db.stored.rolledUp) < 2:
		return false
	case db.current.bytes > db.headLimit:
		return true
	}
	due := db.stored.clockMs/1000 - int64(window.SealGrace.Seconds())
	return due-db.stored.rolledUp[1] < maxRollupLag
}
