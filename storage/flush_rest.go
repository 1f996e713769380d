package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// defaultWork is how many rows are read to roll up, and how many are dropped,
	// with each flush, beside twice those that it wrote, and how many in one
	// transaction. More makes transactions longer, and keeps more in memory, when
	// there is much to catch up with; less takes more of them.
	defaultWork = 1 << 16

	// besidesHead of them may share the transaction of a head that has no more than
	// that: small stores need no other. A large head is to leave memory soon.
	besidesHead = 1 << 12

	// rollUpLag, in seconds, is how far rolling up may stay behind the log clock while
	// entries come faster than they can be flushed. Nothing that is asked depends
	// on it but how fast the answer is: what is not rolled up is read from finer
	// rows.
	rollUpLag = 600
)

// tidy rolls up and drops what a flush has left to do, in transactions of its own:
// the head is in the file by then, and room for the next. turn is held.
func (db *DB) tidy(gen *boltfile.File, f *flusher, info *FlushInfo) error {
	left := f.allowance - f.rolledUp - f.packed - f.gone - f.swept
	for db.durable.backlog && left > 0 {
		if !db.mayTidy() {
			return nil
		}
		step := newFlusher(db, db.storedHead())
		step.tidying, step.work = true, min(left, max(1, db.work))
		err := step.run(gen)
		db.mu.Lock()
		db.tidying = false
		db.makeRoom()
		if err == nil {
			db.rollUpFrom, db.stored = step.rollUpFrom, step.end
		}
		db.mu.Unlock()
		if err != nil {
			return err
		}
		db.releaseMapped(gen)
		left -= max(1, step.rolledUp+step.packed+step.gone+step.swept)
		info.RowsRolledUp += step.rolledUp
		info.RowsDropped += step.gone
	}
	return nil
}

// ReleaseMapped lets go of pages of the file that were read.
func (db *DB) releaseMapped(gen *boltfile.File) {
	if err := gen.ReleaseMapped(); err != nil {
		db.log.Debug("pages of the file stay in memory", "error", err) // until the system wants them
	}
}

// mayTidy begins a transaction of tidying, unless something else is due.
func (db *DB) mayTidy() bool {
	select {
	case <-db.quit:
		return false
	default:
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	db.tidying = !db.crowded()
	return db.tidying
}

// storedHead is an empty head as of what the file holds.
func (db *DB) storedHead() *head {
	h, d := newHead(), &db.durable
	h.end, h.cluster, h.config.index = d.state, d.cluster, d.config
	return h
}

// crowded says that the head is filling up, and that rolling up can wait. DB.mu
// is held.
func (db *DB) crowded() bool {
	switch {
	case len(db.stored.removals) > 0: // questions wait for them
		return false
	case db.flushEvery <= 0 || db.current.bytes <= db.headLimit/4 || len(db.stored.rolledUp) < 2:
		return false
	case db.current.bytes > db.headLimit:
		return true
	}
	due := db.stored.clockMs/1000 - int64(window.SealGrace.Seconds())
	return due-db.stored.rolledUp[1] < rollUpLag
}
