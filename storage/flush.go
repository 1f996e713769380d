package storage

import (
	"context"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Flush moves everything applied before the call into the file, in one fsynced
// transaction, and rolls up and drops what is due in others. When it returns nil
// the log up to there is not needed any more.
// ctx ends the wait for another flush; a flush that runs is not cut short.
func (db *DB) Flush(ctx context.Context) error {
	if db.readOnly {
		return ErrReadOnly
	}
	select {
	case db.turn <- struct{}{}:
		defer func() { <-db.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	h, gen, err := db.freeze()
	if err != nil || h == nil {
		return err
	}
	defer gen.Release()
	if db.onFrozen != nil {
		db.onFrozen()
	}
	began := time.Now()
	f := newFlusher(db, h)
	if err := fileops.Guard(func() error { return f.run(gen) }); err != nil {
		return db.fail(err)
	}
	db.mu.Lock()
	db.flushing, db.rollUpFrom, db.stored = nil, f.rollUpFrom, f.end
	db.makeRoom()
	db.mu.Unlock()
	f.report()
	info := FlushInfo{Took: time.Since(began), Bytes: h.bytes, RowsWritten: f.rows, RowsRolledUp: f.rolledUp, RowsDropped: f.gone}
	if err := fileops.Guard(func() error { return db.tidy(gen, f, &info) }); err != nil {
		return db.fail(err)
	}
	db.releaseMapped(gen)
	db.tally.flushed(info)
	if db.onFlush != nil {
		db.onFlush(info)
	}
	db.mu.Lock()
	again := db.durable.backlog && db.flushEvery > 0 && !db.crowded() || db.current.bytes > db.headLimit
	db.mu.Unlock()
	if again {
		db.askFlush()
	}
	db.log.Debug("flushed", "index", h.end.index, "bytes", h.bytes, "rows", f.rows, "rolled_up", info.RowsRolledUp,
		"dropped", info.RowsDropped, "took", info.Took)
	return nil
}

// freeze makes the current head the flushing one, with the state as of its last
// entry. It returns nil when the file holds everything already. turn is held.
func (db *DB) freeze() (*head, *boltfile.File, error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if err := db.usable(); err != nil {
		return nil, nil, err
	}
	groupings := db.planTotals()
	if len(groupings) == 0 && db.live.index == db.durable.state.index && db.config.index == db.durable.config && !db.durable.backlog && len(db.current.cuts) == 0 {
		return nil, nil, nil
	}
	if !db.gen.Acquire() {
		return nil, nil, ErrClosed
	}
	h := db.current
	h.end, h.cluster, h.config, h.groupings = db.live, db.cluster, db.config, groupings
	db.current, db.flushing, db.idleFrom = newHead(), h, h.end.index
	db.current.serial = h.serial + 1
	return h, db.gen, nil
}

// flusher is one transaction: it writes a frozen head, which may be an empty one,
// rolls up due buckets, packs closed spans, and drops expired rows.
type flusher struct {
	db        *DB
	h         *head
	tidying   bool // the head is none: only what is stored is rolled up or dropped
	tiers     window.Tiers
	precision int

	acc     *sketch.Accumulator
	w       *rows.Writer
	slab    rows.Slab // of what bbolt keeps until the commit, and of merges for the next tier
	yielder yielder

	before    state // of the file, with rolledUp and progress as this flush has moved them
	end       state // to be stored
	changes   map[*metric]*rows.MetricRow
	series    []seriesChange
	groupings map[uint32]*storedGrouping // that have changed, by number

	allowance            int // rows that may be read to roll up, and dropped, until the next flush
	work                 int // as many of them in this transaction
	rows, rolledUp, gone int // put, read to roll up, and dropped
	packed               int // fleet rows moved to their chunks
	swept                int // looked at to carry out deletes
	begun                []begunDelete
	moved                movedRows
	backlog              bool  // there is more to roll up or to drop
	rollUpFrom           int64 // as DB.rollUpFrom

	// scratch
	key, front, row, fleet, merged []byte
	set                            rows.NodeSet
	numbers                        []uint32
	sketches                       [][]byte
}

// seriesChange is what a flush adds to the counters of a series.
type seriesChange struct {
	rows.SeriesKey
	start  int64
	count  uint64
	stored bool // not a new bucket
}

func newFlusher(db *DB, h *head) *flusher {
	return &flusher{
		db: db, h: h, before: db.durable.state, end: h.end, changes: make(map[*metric]*rows.MetricRow), rollUpFrom: math.MaxInt64,
		groupings: make(map[uint32]*storedGrouping),
	}
}

// run writes the head in one transaction. Everything it stores is as of the
// head's last entry, although the next head is being filled meanwhile.
func (f *flusher) run(gen *boltfile.File) error {
	tx, err := gen.Begin(true)
	if err != nil {
		return err
	}
	// After a commit this does nothing; after a panic it lets Close go on.
	defer func() { _ = tx.Rollback() }()
	f.w = newWriter(tx)
	if err := f.write(); err != nil {
		return err
	}
	if f.db.onCommit != nil && !f.tidying {
		f.db.onCommit()
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	d := &f.db.durable
	d.state, d.config, d.cluster, d.backlog = f.end, f.h.config.index, f.h.cluster, f.backlog
	f.db.groupingsStored(f.groupings)
	return nil
}

func (f *flusher) write() error {
	if f.h.cluster.ID != "" {
		if err := f.writeTiers(); err != nil {
			return err
		}
	}
	if err := f.writeLiveness(); err != nil {
		return err
	}
	f.writeNames()
	f.writeGroupings()
	f.writeProducers()
	f.writeMarks()
	f.writeMeta()
	return f.w.Flush()
}
