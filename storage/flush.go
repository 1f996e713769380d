package storage

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Flush writes everything applied before the call to the file, in one fsynced transaction. It then
// performs due rollups and expiry, possibly in further transactions. After it returns nil, the log
// up to that point is no longer needed. ctx cancels only the wait for another flush, not a running
// one.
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
	db.frozenHead, db.nextRollupAt, db.flushedState = nil, f.nextRollupAt, f.newState
	db.wakeBlockedApply()
	db.mu.Unlock()
	f.reportPlannedRemovals()
	info := FlushInfo{Took: time.Since(began), Bytes: h.totalBytes(), RowsWritten: f.rowsWritten, RowsRolledUp: f.rowsRolledUp, RowsDropped: f.rowsDropped}
	if err := fileops.Guard(func() error { return db.runMaintenance(file, f, &info) }); err != nil {
		return db.fail(err)
	}
	db.releaseMappedPages(file)
	db.flushCounters.recordFlush(info)
	if db.onFlush != nil {
		db.onFlush(info)
	}
	db.mu.Lock()
	again := db.fileCache.hasMaintenanceBacklog && db.flushInterval > 0 && !db.isHeadFillingUp() || db.currentHead.totalBytes() > db.headLimitBytes
	db.mu.Unlock()
	if again {
		db.requestFlush()
	}
	db.log.Debug("flushed", "index", h.stateAtFreeze.index, "bytes", h.totalBytes(), "rows", f.rowsWritten, "rolled_up", info.RowsRolledUp,
		"dropped", info.RowsDropped, "took", info.Took)
	return nil
}

// freezeHead moves the current head to DB.frozenHead, starts a new head, and records the state as
// of the frozen head's last entry. It returns a nil head if there is nothing to write. writeLock is
// held.
func (db *DB) freezeHead() (*head, *boltfile.File, error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if err := db.checkUsable(); err != nil {
		return nil, nil, err
	}
	changedSets := db.planTotals(db.totalsPolicy)
	if len(changedSets) == 0 && db.appliedState.index == db.fileCache.state.index && db.raftConfig.index == db.fileCache.raftConfigIndex && !db.fileCache.hasMaintenanceBacklog && len(db.currentHead.segmentsBeforeRemovals) == 0 {
		return nil, nil, nil
	}
	if !db.file.Acquire() {
		return nil, nil, ErrClosed
	}
	db.frozenHead, db.lastFlushIndex = db.freeze(changedSets), db.appliedState.index
	return db.frozenHead, db.file, nil
}

// flusher performs one write transaction. It writes a frozen head, which may be empty, rolls up due
// buckets, packs finished fleet rows for faster range reads, and drops expired rows.
type flusher struct {
	db            *DB
	catalogue     *catalogue
	frozenHead    *head
	isMaintenance bool // the head is empty: the transaction only maintains stored rows
	tiers         window.Tiers
	precision     int

	acc    *sketch.Accumulator
	writer *rows.Writer
	// memory for values that bbolt references until the commit, and for sketches that the next tier
	// reuses
	slab    rows.Slab
	yielder yielder

	fileState     state // state of the file, including the rollup progress of this transaction
	newState      state // state that this transaction stores
	metricRows    map[*metric]*rows.MetricRow
	seriesChanges []seriesChange
	// records of the sets of totals that this transaction changed, keyed by totalSet.number
	changedTotalSets map[uint32]*storedTotalSet

	flushRowBudget int // rows that maintenance may process until the next flush
	// number of rows that rollups, deletes and expiry may process in this transaction
	txRowBudget                            int
	rowsWritten, rowsRolledUp, rowsDropped int // row counts of this transaction; rowsRolledUp counts rows read
	rowsPacked                             int // fleet rows moved from the recent table to the packed table
	rowsScanned                            int // rows examined while executing deletes
	plannedRemovals                        []plannedRemoval
	quarantineMoveBuffer                   quarantineMoveBuffer
	hasMaintenanceBacklog                  bool  // maintenance work remains after this transaction
	nextRollupAt                           int64 // new value of DB.nextRollupAt

	// Scratch buffers.
	keyBuf, encodedNodeSet, rowBuf, fleetSketch, mergedSketch []byte
	nodeSet                                                   rows.NodeSet
	nodeNumberBuf                                             []uint32
	sketchesToMerge                                           [][]byte
}

// seriesChange is a flush's increment to the counters of a series in one bucket.
type seriesChange struct {
	rows.SeriesKey
	bucketStart      int64
	valueCount       uint64
	isExistingBucket bool // true if the series' count of buckets must not increase
}

func newFlusher(db *DB, h *head) *flusher {
	return &flusher{
		db: db, catalogue: db.catalogue,
		frozenHead: h, fileState: db.fileCache.state, newState: h.stateAtFreeze, metricRows: make(map[*metric]*rows.MetricRow), nextRollupAt: math.MaxInt64,
		changedTotalSets: make(map[uint32]*storedTotalSet),
	}
}

// run writes the head in one transaction. Everything it stores is as of the
// head's last entry, although the next head is being filled meanwhile.
func (f *flusher) run(file *boltfile.File) error {
	tx, err := file.Begin(true)
	if err != nil {
		return err
	}
	// Rollback does nothing after a commit. After a panic it releases the write lock for Close.
	defer func() { _ = tx.Rollback() }()
	f.writer = newRowWriter(tx)
	if err := f.write(); err != nil {
		return err
	}
	if f.db.testHookBeforeCommit != nil && !f.isMaintenance {
		f.db.testHookBeforeCommit()
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	d := &f.db.fileCache
	d.state, d.raftConfigIndex, d.cluster, d.hasMaintenanceBacklog = f.newState, f.frozenHead.raftConfig.index, f.frozenHead.cluster, f.hasMaintenanceBacklog
	f.db.cacheCommittedTotalSets(f.changedTotalSets)
	return nil
}

func (f *flusher) write() error {
	if f.frozenHead.cluster.ID != "" {
		if err := f.writeTiers(); err != nil {
			return err
		}
	}
	if err := f.writeLiveness(); err != nil {
		return err
	}
	if err := f.writeGaps(); err != nil {
		return err
	}
	f.writeNewCatalogueNames()
	f.writeTotalSets()
	f.writeProducers()
	f.writeMarks()
	f.writeMeta()
	return f.writer.Flush()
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
		if db.shouldDeferFlush() {
			db.premergeLargeBuckets()
		} else if db.hasDataToFlush() {
			_ = db.Flush(context.Background()) // a failed flush has already stopped the DB and been logged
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
			_ = db.Flush(context.Background()) // a failed flush has already stopped the DB and been logged
		case <-staggered:
			tick = time.Tick(db.flushInterval)
			onTick()
		case <-tick:
			onTick()
		}
		// a failure has already stopped the DB and been logged
		_ = db.buildTotals(int(buildUntil - db.totalsBuilderTxCount.Load()))
	}
}

// requestFlush signals the background goroutine to flush. It does not block.
func (db *DB) requestFlush() {
	select {
	case db.flushRequests <- struct{}{}:
	default: // a request is already pending
	}
}

// maxIdleEntries is the number of applied entries without data above which a periodic flush runs
// anyway. Fewer entries do not justify the two fsyncs of a flush.
const maxIdleEntries = 100

func (db *DB) hasDataToFlush() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.currentHead.needsFlush || db.currentHead.changedMarks.Len() > 0 ||
		db.hasTotalsToPlan() || len(db.flushedState.pendingRemovals) > 0 || db.appliedState.index > db.lastFlushIndex+maxIdleEntries ||
		db.appliedState.index > db.lastFlushIndex && db.cluster.ID != "" && db.appliedState.clockMs/1000 >= db.nextRollupAt
}

// A flush is deferred while the head has many streams with few points each. Every flush writes the
// checkpoint and the counters of each changed stream, and these are much larger than a point.
// Flushing less often spreads that cost over more points. The Raft log keeps the data durable
// meanwhile.
const (
	// minMarksToDefer is the number of changed marks below which a flush is never deferred. This
	// many marks fill about one page of the file.
	minMarksToDefer = 64

	// pointsPerMarkToFlush ends the deferral: the flush runs once the changed streams average this
	// many points each. A larger value writes less, but enlarges the head and the replay after a
	// crash.
	pointsPerMarkToFlush = 4

	// maxDeferredFlushes is how many periodic flushes in a row may be skipped. With the default
	// interval, flushes are then at most a minute apart.
	maxDeferredFlushes = 11
)

// shouldDeferFlush reports whether the periodic flush should wait for the next tick.
func (db *DB) shouldDeferFlush() bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	h := db.currentHead
	// Checkpoint updates alone would undercount the points, because one update can cover many
	// points of a stream.
	points := max(h.changedMarks.UpdateCount(), int(h.deltaCount))
	if h.changedMarks.Len() < minMarksToDefer || points >= pointsPerMarkToFlush*h.changedMarks.Len() ||
		h.skippedFlushCount >= maxDeferredFlushes || len(db.flushedState.pendingRemovals) > 0 {
		return false
	}
	h.skippedFlushCount++
	return true
}

// premergeLargeBuckets merges the deltas of each head bucket that has many, and caches the result.
// It runs when a flush is deferred, so that the delay does not slow down queries. The next flush
// reuses the cached sketches.
func (db *DB) premergeLargeBuckets() {
	db.mu.RLock()
	h, names, precision := db.currentHead, db.catalogue, db.cluster.Precision
	large := slices.Clip(h.largeBuckets)
	db.mu.RUnlock()
	if len(large) == 0 {
		return
	}
	acc := accpool.Get(precision)
	defer accpool.Put(acc)
	var y yielder
	for _, b := range large {
		db.mu.RLock()
		m, deltas := names.metricOrTotalByNumber(b.metricNumber), b.deltas
		db.mu.RUnlock()
		m.mergeCacheMu.Lock()
		// ignore the error: the flush will hit it too, and report it
		_, _ = b.mergeAndCacheDeltas(deltas, maxUnmergedDeltas, acc, precision, &y)
		m.mergeCacheMu.Unlock()
	}
}
