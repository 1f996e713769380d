// Package storage holds the state of one member: a bbolt file and the head, which is the applied
// data that is in memory but not yet in the file. Its exported names are stable, but the package is
// not meant for applications; use package client instead.
//
// It guarantees the following:
//
//   - A batch is ingested exactly once. One fsynced transaction writes the data, the
//     deduplication state, the catalogue, the log clock, the Raft configuration and the
//     applied index, all as of one log index. A replay skips entries up to that index.
//   - A query sees the file and the head as one state at one index.
//   - Members that applied the same entries have the same logical content, byte for byte.
//   - A corrupt record yields a *DamagedError that names it, never a wrong result.
//
// Apply and SetConfiguration must be called from one goroutine, in log order. All other methods are
// safe for concurrent use. The state machine uses no clock except the log clock in the entries.
//
// The Raft log, consensus and input validation belong to other packages: entries are validated
// before they enter the log. DESIGN.md describes the mechanisms and the file format.
package storage

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// DB is one member's state. Its methods are safe for concurrent use, except that Apply and
// SetConfiguration must be called in log order.
//
// Lock order: writeLock, mu, catalogue.mu. metric.mergeCacheMu is a leaf lock. The file and the
// catalogue are replaced under both writeLock and mu.
type DB struct {
	path                 string
	log                  *slog.Logger
	headLimitBytes       int64
	flushInterval        time.Duration
	firstFlushDelay      time.Duration
	onFlush              func(FlushInfo)
	onFatal              func(error)
	isDiskLow            func() bool
	isDiskFull           func() bool
	openFile             boltfile.OpenFunc
	readOnly             bool          // true if the DB was opened by OpenReadOnly
	migratedCopyPath     string        // temporary migrated copy of the file, which Close removes
	maintenanceRowsPerTx int           // rows per maintenance transaction; tests lower it
	maxErasedNames       int           // metrics per entry of KindErase, and nodes; tests lower it
	queryBatching        queryBatching // batch sizes of queries; tests lower them
	queryLimits          queryLimits
	dayMergePolicy       dayMergePolicy
	subtractionPolicy    subtractionPolicy

	totalsPolicy         totalsPolicy
	totalsBuilderTxCount atomic.Int64 // number of transactions that the totals builder has started
	hasRecentRemoval     atomic.Bool  // since the last periodic flush

	keepsLayout         bool  // see Options.KeepLayout
	archiveMemoryBytes  int64 // see Options.ArchiveMemoryBytes
	hasUntimedConsumers bool
	archivePolicy       archivePolicy
	lastArchiveSearch   archiveSchedule // belongs to the background goroutine

	health             *healthMonitor // nil without Options.OnHealthChange
	unlockUnloadedFile func() error   // releases the lock on the state file while file is nil

	shares shareIndex // a field, so that Shares does not allocate

	flushCounters   flushCounters
	openViews       readerSet[*view]
	snapshotReaders readerSet[*snapshotReader]
	exportReaders   readerSet[*exportReader]

	sweepLock chan struct{} // semaphore of size 1, held by EraseUnusedNames; it comes before writeLock

	writeLock chan struct{} // semaphore of size 1, held to flush, replace or close the file
	flusher   *flusher      // guarded by writeLock

	mu   sync.RWMutex   // guards the fields below
	file *boltfile.File // nil while the state file is too damaged to load
	memoryState
	unbuiltTotalSetCount int
	headGrowthBytes      int64 // added to headLimitBytes; see SetHeadGrowth
	maintenanceRunning   bool  // maintenance or compaction is running, so the next flush must wait
	waiters              []*waiter

	stopSignal
	flushRequests        chan struct{} // signals the background goroutine to flush
	stopFlushLoop        chan struct{} // closed to stop the background goroutine
	backgroundGoroutines sync.WaitGroup
	closeOnce            sync.Once
	closeErr             error

	// onFrozen is a test hook. A flush calls it between freezing the head and writing it. The
	// simulation in package raftfsm finds this field by name, through reflection.
	onFrozen func()

	// testHookOpenView and testHookBeforeCommit are test hooks. A reader calls testHookOpenView
	// after each of the two steps of opening a view, and a flush or archiving calls testHookBeforeCommit before
	// it commits.
	testHookOpenView, testHookBeforeCommit func()
}

// installFile makes a loaded file the current state. The caller holds writeLock and DB.mu, unless
// db is not shared yet.
func (db *DB) installFile(file *boltfile.File, l *loadedFile) {
	db.restore(l)
	db.file, db.flusher, db.lastFlushIndex = file, newFlusher(l, db.log.With("path", db.path)), l.state.index
	db.flusher.onDamage = func(err error) { db.health.recordDamage(db.file, err, false) }
	db.health.setFile(file)
	db.publishFlushedState()
}

// publishFlushedState copies the flusher's results for those who do not hold writeLock. Both locks are held.
func (db *DB) publishFlushedState() {
	db.frozenHead, db.maintenanceRunning = nil, false
	db.flushedState, db.nextRollupAt = db.flusher.state, db.flusher.nextRollupAt
	db.unbuiltTotalSetCount = db.flusher.totalSets.countUnbuilt()
}

// lockWriter takes writeLock, unless ctx ends or the DB has stopped or halted.
func (db *DB) lockWriter(ctx context.Context) error {
	select {
	case db.writeLock <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	err := cmp.Or(db.stoppedError(), db.health.haltedError())
	if err != nil {
		db.unlockWriter()
	}
	return err
}

func (db *DB) unlockWriter() { <-db.writeLock }

// fail stops the DB after a failed write. The content of the disk is then unknown, and a later sync
// may report success although data was lost. A write that has only met damage halts the DB instead, if
// its owner can replace the file. DB.mu must not be held.
func (db *DB) fail(err error) error {
	if db.health != nil && isDamage(err) {
		db.mu.RLock()
		file := db.file
		db.mu.RUnlock()
		db.health.recordDamage(file, err, true)

		db.mu.Lock()
		defer db.mu.Unlock()
		db.wakeWaiters()
		return err
	}
	if db.stop(fmt.Errorf("%w: %w", ErrFailed, err)) {
		db.log.Error("stopped after a failed write", "path", db.path, "error", err)
		// Use a new goroutine so that the callback can close this DB.
		go db.onFatal(err)
	}
	return db.stoppedError()
}

// acquireFile returns the state file, which stays open until the caller releases it.
func (db *DB) acquireFile() (*boltfile.File, error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.acquireFileLocked()
}

func (db *DB) acquireFileLocked() (*boltfile.File, error) {
	if db.file == nil {
		return nil, cmp.Or(db.stoppedError(), db.health.haltedError())
	}
	// Only Close retires the current file, and it stops the DB first.
	if db.stoppedError() != nil || !db.file.Acquire() {
		return nil, db.stoppedError()
	}
	return db.file, nil
}

// waiter is a pending call of waitUntil. ready is closed once the condition holds.
type waiter struct {
	condition func(*DB) bool
	ready     chan struct{}
}

// waitUntil blocks until a condition holds, ctx ends or the DB stops. The condition is tested with DB.mu
// held, after each entry and each write to the file.
func (db *DB) waitUntil(ctx context.Context, condition func(*DB) bool) error {
	db.mu.Lock()
	if err := db.stoppedError(); err != nil || condition(db) {
		db.mu.Unlock()
		return err
	}
	w := &waiter{condition, make(chan struct{})}
	db.waiters = append(db.waiters, w)
	db.mu.Unlock()
	select {
	case <-w.ready:
		return nil
	case <-db.stopped:
		return db.stoppedError()
	case <-ctx.Done():
		db.mu.Lock()
		defer db.mu.Unlock()
		db.waiters = slices.DeleteFunc(db.waiters, func(o *waiter) bool { return o == w })
		return ctx.Err()
	}
}

// wakeWaiters ends the waits whose condition holds. DB.mu is held.
func (db *DB) wakeWaiters() {
	db.waiters = slices.DeleteFunc(db.waiters, func(w *waiter) bool {
		if !w.condition(db) {
			return false
		}
		close(w.ready)
		return true
	})
}
