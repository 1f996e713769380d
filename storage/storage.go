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
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/window"
)

// Options tune a DB. The zero value is right for production.
type Options struct {
	// HeadLimit is the head size, in bytes, that triggers a flush. 0 means 64 MiB. A larger limit
	// means fewer, longer flushes and a longer replay after a crash.
	HeadLimit int64
	// Logger receives messages for operators. Nil discards them.
	Logger *slog.Logger
	// FlushEvery is the interval between background flushes. 0 means 5 s. With a negative value,
	// only HeadLimit and calls of Flush trigger a flush. A flush may be deferred for up to twelve
	// intervals while there are many streams with few points each.
	FlushEvery time.Duration
	// Stagger is the time until the first background flush, so that the members of
	// a cluster do not flush at once. 0 means FlushEvery.
	Stagger time.Duration
	// OnFlush, if not nil, is called after every flush, before the next one begins. It must not
	// block on the DB.
	OnFlush func(FlushInfo)
	// DiskLow reports whether the disk is nearly full, which pauses the building of totals. If it
	// is nil, building never pauses.
	DiskLow func() bool
	// OnFatal is called once, on its own goroutine, after the first failed write or sync. It should
	// end the process. If it is nil, the DB panics.
	OnFatal func(error)
}

// FlushedState describes the state file without the head.
type FlushedState struct {
	// Index and Term identify the last log entry that the file contains.
	Index, Term uint64
	// ClockMs is the log clock at Index.
	ClockMs int64
	// Configuration is the last Raft configuration passed to SetConfiguration, and
	// ConfigurationIndex is its log index. Configuration is nil if none was set.
	Configuration      []byte
	ConfigurationIndex uint64
	// Cluster is the zero Cluster in a file that is not initialised.
	Cluster Cluster
}

// MetricInfo summarises all values ever ingested for a metric, including expired ones.
type MetricInfo struct {
	Metric window.Metric
	Nodes  int    // number of nodes that ever sent a value of the metric
	Count  uint64 // number of values
	Span   window.Span
	// Buckets is the number of non-empty base buckets. Values that arrived after their base bucket
	// had expired do not increase it.
	Buckets uint64
}

// NodeInfo summarises all values that a node ever sent for one metric, including expired ones.
type NodeInfo struct {
	Node  string
	Count uint64 // number of values
	Span  window.Span
	// Buckets is the number of non-empty base buckets. Values that arrived after their base bucket
	// had expired do not increase it.
	Buckets uint64
}

// Row is one row of the logical content: head and file merged.
type Row struct {
	Metric window.Metric
	// Quarantined is true if the row holds quarantined values of the metric.
	Quarantined bool
	// Node is window.AllNodes for a fleet row.
	Node   string
	Bucket window.Bucket
	// Sketch is the canonical encoding. It is valid until the callback returns.
	Sketch []byte
	// Nodes lists the IDs of the nodes merged into a fleet row, in order of their first appearance
	// in the log. It is nil for a node row.
	Nodes []string
}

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
	openFile             boltfile.OpenFunc
	readOnly             bool          // true if the DB was opened by OpenReadOnly
	migratedCopyPath     string        // temporary migrated copy of the file, which Close removes
	maintenanceRowsPerTx int           // rows per maintenance transaction; tests lower it
	queryBatching        queryBatching // batch sizes of queries; tests lower them
	queryLimits          queryLimits

	totalsPolicy         totalsPolicy
	totalsBuilderTxCount atomic.Int64 // number of transactions that the totals builder has started

	flushCounters   flushCounters
	openViews       readerSet[*view]
	snapshotReaders readerSet[*snapshotReader]

	writeLock chan struct{} // semaphore of size 1, held to flush, replace or close the file
	flusher   *flusher      // guarded by writeLock

	mu   sync.RWMutex // guards the fields below
	file *boltfile.File
	stateMachine
	flushedState         state  // state in the file after the last flush
	lastFlushIndex       uint64 // applied index at the last flush or file replacement
	nextRollupAt         int64  // log clock, in seconds, at which the next rollup is due
	unbuiltTotalSetCount int
	frozenHead           *head         // the head that a flush is writing, or nil
	maintenanceRunning   bool          // maintenance or compaction is running, so the next flush must wait
	headHasCapacity      chan struct{} // closed to wake an Apply that is blocked on a full head; nil if none is blocked
	indexWaiters         []indexWaiter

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
	// after each of the two steps of opening a view, and a flush calls testHookBeforeCommit before
	// it commits.
	testHookOpenView, testHookBeforeCommit func()
}

// Open opens the state file at path, or creates an empty, uninitialised one. A file of an earlier
// release is migrated first; see Migrate.
func Open(path string, o Options) (*DB, error) { return openWithFileOpener(path, o, os.OpenFile) }

func openWithFileOpener(path string, o Options, open boltfile.OpenFunc) (*DB, error) {
	db := newDBWithoutFile(path, o, open)
	file, err := boltfile.Open(path, open)
	if err == nil {
		file, err = migrateIfNeeded(context.Background(), file, open, db.log)
	}
	if err == nil {
		file, err = db.compactAtOpen(file)
	}
	if err != nil {
		return nil, err
	}
	l, err := loadFile(file)
	if err == nil {
		err = fileops.SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), file.Close())
	}
	db.installFile(file, l)
	db.backgroundGoroutines.Go(db.flushLoop)
	return db, nil
}

// newDBWithoutFile returns a DB with its options set and no file.
func newDBWithoutFile(path string, o Options, open boltfile.OpenFunc) *DB {
	db := &DB{
		path: path, log: cmp.Or(o.Logger, slog.New(slog.DiscardHandler)), openFile: open,
		headLimitBytes: cmp.Or(max(0, o.HeadLimit), defaultHeadLimitBytes),
		flushInterval:  cmp.Or(o.FlushEvery, defaultFlushInterval), firstFlushDelay: o.Stagger,
		onFlush: o.OnFlush, onFatal: o.OnFatal, isDiskLow: o.DiskLow,
		maintenanceRowsPerTx: defaultRowsPerTx, totalsPolicy: defaultTotalsPolicy,
		queryBatching: defaultQueryBatching, queryLimits: defaultQueryLimits,
		writeLock: make(chan struct{}, 1), flushRequests: make(chan struct{}, 1),
		stopSignal: stopSignal{stopped: make(chan struct{})}, stopFlushLoop: make(chan struct{}),
	}
	if db.isDiskLow == nil {
		db.isDiskLow = func() bool { return false }
	}
	if db.onFatal == nil {
		db.onFatal = func(err error) { panic(err) }
	}
	return db
}

// installFile makes a loaded file the current state. The caller holds writeLock and DB.mu, unless
// db is not shared yet.
func (db *DB) installFile(file *boltfile.File, l *loadedFile) {
	db.restore(l)
	db.file, db.flusher, db.lastFlushIndex = file, newFlusher(l, db.log.With("path", db.path)), l.state.index
	db.publishFlushedState()
}

const (
	defaultHeadLimitBytes = 64 << 20
	defaultFlushInterval  = 5 * time.Second

	// closeTimeout is how long Close waits for running queries to abort. After that Close returns,
	// and a reader that is blocked in a callback keeps the file open.
	closeTimeout = 2 * time.Second
)

// Close flushes the head, aborts snapshot readers and queries, and closes the file. Data that could
// not be flushed remains in the Raft log. Later calls return the same result.
func (db *DB) Close() error {
	db.closeOnce.Do(func() { db.closeErr = db.close(!db.readOnly) })
	return db.closeErr
}

// Kill closes the DB without flushing. Tests use it to simulate a crash.
func (db *DB) Kill() error {
	db.closeOnce.Do(func() { db.closeErr = db.close(false) })
	return db.closeErr
}

func (db *DB) close(flush bool) error {
	close(db.stopFlushLoop)
	db.backgroundGoroutines.Wait()
	var err error
	if flush {
		err = db.Flush(context.Background())
	}
	db.writeLock <- struct{}{} // blocks further flushes and file replacements
	defer db.unlockWriter()
	db.stop(ErrClosed)
	for _, s := range db.snapshotReaders.list() {
		s.abort(ErrClosed)
		db.snapshotReaders.remove(s)
	}
	db.file.Retire()
	select {
	case <-db.file.Closed:
		return errors.Join(err, db.file.CloseErr, removeMigratedCopy(db.migratedCopyPath))
	case <-time.After(closeTimeout):
		db.log.Warn("state file is still open after close: a reader has not finished", "path", db.path)
		return err
	}
}

// fail stops the DB after a failed write. The content of the disk is then unknown, and a later sync
// may report success although data was lost.
func (db *DB) fail(err error) error {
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
	// Only Close retires the current file, and it stops the DB first.
	if db.stoppedError() != nil || !db.file.Acquire() {
		return nil, db.stoppedError()
	}
	return db.file, nil
}

// SizeBytes returns the size of the file.
func (db *DB) SizeBytes() int64 {
	file, err := db.acquireFile()
	if err != nil {
		return 0
	}
	defer file.Release()
	info, err := file.Disk.Stat()
	if err != nil {
		return 0 // the file is being closed
	}
	return info.Size()
}

// FreeBytes returns the size of the file's free pages, which bbolt will reuse.
func (db *DB) FreeBytes() int64 {
	file, err := db.acquireFile()
	if err != nil {
		return 0
	}
	defer file.Release()
	s := file.Stats()
	return int64(s.FreePageN+s.PendingPageN) * int64(file.Info().PageSize)
}
