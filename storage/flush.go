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
	case db.writeLock <- struct{}{}:
		defer func() { <-db.writeLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	h, file, err := db.freezeHead()
	if err != nil || h == nil {
		return err
	}
	defer file.Release()
	if db.onFrozen != nil {
		db.onFrozen()
	}
	began := time.Now()
	f := newFlusher(db, h)
	if err := fileops.Guard(func() error { return f.run(file) }); err != nil {
		return db.fail(err)
	}
	db.mu.Lock()
	db.flushing, db.nextRollupAt, db.stored = nil, f.nextRollupAt, f.newState
	db.wakeApply()
	db.mu.Unlock()
	f.reportRemovals()
	info := FlushInfo{Took: time.Since(began), Bytes: h.bytes, RowsWritten: f.rowsWritten, RowsRolledUp: f.rowsRolledUp, RowsDropped: f.rowsDropped}
	if err := fileops.Guard(func() error { return db.runMaintenance(file, f, &info) }); err != nil {
		return db.fail(err)
	}
	db.releaseMapped(file)
	db.counters.recordFlush(info)
	if db.onFlush != nil {
		db.onFlush(info)
	}
	db.mu.Lock()
	again := db.durable.hasBacklog && db.flushEvery > 0 && !db.isHeadFillingUp() || db.current.bytes > db.headLimit
	db.mu.Unlock()
	if again {
		db.requestFlush()
	}
	db.log.Debug("flushed", "index", h.endState.index, "bytes", h.bytes, "rows", f.rowsWritten, "rolled_up", info.RowsRolledUp,
		"dropped", info.RowsDropped, "took", info.Took)
	return nil
}

// freezeHead makes the current head the flushing one, with the state as of its last
// entry. It returns nil when the file holds everything already. turn is held.
func (db *DB) freezeHead() (*head, *boltfile.File, error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if err := db.checkUsable(); err != nil {
		return nil, nil, err
	}
	groupings := db.planTotals()
	if len(groupings) == 0 && db.live.index == db.durable.state.index && db.config.index == db.durable.configIndex && !db.durable.hasBacklog && len(db.current.segments) == 0 {
		return nil, nil, nil
	}
	if !db.file.Acquire() {
		return nil, nil, ErrClosed
	}
	h := db.current
	h.endState, h.cluster, h.config, h.groupings = db.live, db.cluster, db.config, groupings
	db.current, db.flushing, db.lastFlushIndex = newHead(), h, h.endState.index
	db.current.serial = h.serial + 1
	return h, db.file, nil
}

// flusher is one transaction: it writes a frozen head, which may be an empty one,
// rolls up due buckets, packs closed spans, and drops expired rows.
type flusher struct {
	db            *DB
	frozen        *head
	isMaintenance bool // the head is none: only what is stored is rolled up or dropped
	tiers         window.Tiers
	precision     int

	acc     *sketch.Accumulator
	w       *rows.Writer
	slab    rows.Slab // of what bbolt keeps until the commit, and of merges for the next tier
	yielder yielder

	fileState  state // of the file, with rolledUp and progress as this flush has moved them
	newState   state // to be stored
	metricRows map[*metric]*rows.MetricRow
	series     []seriesChange
	groupings  map[uint32]*storedGrouping // that have changed, by number

	totalBudget                            int // rows that may be read to roll up, and dropped, until the next flush
	txBudget                               int // as many of them in this transaction
	rowsWritten, rowsRolledUp, rowsDropped int // put, read to roll up, and dropped
	rowsPacked                             int // fleet rows moved to their chunks
	rowsScanned                            int // looked at to carry out deletes
	plannedRemovals                        []plannedRemoval
	moved                                  movedRows
	hasBacklog                             bool  // there is more to roll up or to drop
	nextRollupAt                           int64 // as DB.nextRollupAt

	// scratch
	key, encodedSet, row, fleet, merged []byte
	set                                 rows.NodeSet
	numbers                             []uint32
	sketches                            [][]byte
}

// seriesChange is what a flush adds to the counters of a series.
type seriesChange struct {
	rows.SeriesKey
	start        int64
	count        uint64
	bucketExists bool // not a new bucket
}

func newFlusher(db *DB, h *head) *flusher {
	return &flusher{
		db: db, frozen: h, fileState: db.durable.state, newState: h.endState, metricRows: make(map[*metric]*rows.MetricRow), nextRollupAt: math.MaxInt64,
		groupings: make(map[uint32]*storedGrouping),
	}
}

// run writes the head in one transaction. Everything it stores is as of the
// head's last entry, although the next head is being filled meanwhile.
func (f *flusher) run(file *boltfile.File) error {
	tx, err := file.Begin(true)
	if err != nil {
		return err
	}
	// After a commit this does nothing; after a panic it lets Close go on.
	defer func() { _ = tx.Rollback() }()
	f.w = newWriter(tx)
	if err := f.write(); err != nil {
		return err
	}
	if f.db.onCommit != nil && !f.isMaintenance {
		f.db.onCommit()
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	d := &f.db.durable
	d.state, d.configIndex, d.cluster, d.hasBacklog = f.newState, f.frozen.config.index, f.frozen.cluster, f.hasBacklog
	f.db.commitGroupings(f.groupings)
	return nil
}

func (f *flusher) write() error {
	if f.frozen.cluster.ID != "" {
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
