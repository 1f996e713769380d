// Package storage keeps one member's state: a bbolt file, and in memory the
// head, which is what the log holds and the file does not yet.
//
// It promises that a batch is counted once: data, producer windows, catalogue,
// log clock, configuration and applied index are written by one fsynced
// transaction, all as of one index, and entries at or below that index are
// skipped when the log is replayed. That a query sees the file and the head as
// one state at one index. That two members which applied the same entries hold
// the same logical content, byte for byte. And that a damaged record gives a
// *DamagedError which names it, never a wrong number.
//
// The state machine side (Apply, SetConfiguration) is called from one goroutine
// in the order of the log; everything else from any. There is no clock in the
// state machine but that of the entries.
//
// It leaves the log, consensus and the judging of input to others: what Apply
// is given was checked before it entered the log. DESIGN.md draws the file.
package storage

import (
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
	// HeadLimit is how many bytes of deltas in memory ask for a flush. 0 means
	// 64 MiB. More means fewer, longer flushes and a longer replay.
	HeadLimit int64
	// Logger receives what an operator should read. Nil discards.
	Logger *slog.Logger
	// FlushEvery is the time between background flushes. 0 means 5 s; negative
	// leaves it to HeadLimit and to calls of Flush. A head with many streams of few
	// points each waits up to twelve times as long.
	FlushEvery time.Duration
	// Stagger is the time until the first background flush, so that the members of
	// a cluster do not flush at once. 0 means FlushEvery.
	Stagger time.Duration
	// OnFlush is called after every flush, before the next one begins. It must not
	// wait for the DB. Nil is not called.
	OnFlush func(FlushInfo)
	// DiskLow reports whether the disk is nearly full, which pauses the building of
	// totals. Nil never does.
	DiskLow func() bool
	// OnFatal is called once, on a goroutine of its own, after the first write
	// or sync that failed. It should end the process. Nil panics.
	OnFatal func(error)
}

// FlushedState is what the file alone knows.
type FlushedState struct {
	// Index and Term are those of the last entry that the file holds.
	Index, Term uint64
	// ClockMs is the log clock at Index.
	ClockMs int64
	// Configuration is what SetConfiguration was given last, at
	// ConfigurationIndex. Nil when it never was.
	Configuration      []byte
	ConfigurationIndex uint64
	// Cluster is the zero Cluster in a file that is not initialised.
	Cluster Cluster
}

// MetricInfo describes a metric by everything ever counted for it, expired or not.
type MetricInfo struct {
	Metric  window.Metric
	Nodes   int    // that ever sent a value of it
	Count   uint64 // values
	Span    window.Span
	Buckets uint64 // base buckets with a value that came while the fleet's was kept
}

// NodeInfo describes what a node ever sent of one metric, expired or not.
type NodeInfo struct {
	Node    string
	Count   uint64 // values
	Span    window.Span
	Buckets uint64 // base buckets with a value that came while the fleet's was kept
}

// Row is one row of the logical content: head and file merged.
type Row struct {
	Metric window.Metric
	// Quarantined says that the row holds what is aside of the metric.
	Quarantined bool
	// Node is window.AllNodes for a fleet row.
	Node   string
	Bucket window.Bucket
	// Sketch is canonical. It is valid until the callback returns.
	Sketch []byte
	// Nodes are the ids that a fleet row stands for, in the order in which the
	// log first named them. Nil for a node's row.
	Nodes []string
}

// ProducerState is what is remembered of a producer.
type ProducerState struct {
	// Low says that all batches up to this number are settled.
	Low uint64
	// LastMs is the log clock of the last batch that was applied.
	LastMs int64
	// Ahead are the numbers above Low that are settled too.
	Ahead []uint64
	// Hashes are those of the batches of Ahead. Under a number of a producer that requests
	// share, another history of the cluster has another request.
	Hashes []uint64
}

// DB is one member's state. Its methods are safe for concurrent use, except
// that Apply and SetConfiguration are to be called in the order of the log.
type DB struct {
	path          string
	log           *slog.Logger
	headLimit     int64
	flushEvery    time.Duration
	stagger       time.Duration
	onFlush       func(FlushInfo)
	onFatal       func(error)
	diskLow       func() bool
	openFile      boltfile.OpenFunc
	readOnly      bool          // see OpenReadOnly
	convertedPath string        // path of a temporary copy that Close removes
	rowsPerTx     int           // defaultRowsPerTx; a test sets less
	batching      queryBatching // defaultQueryBatching; a test sets less
	limits        queryLimits

	totalsPolicy     totalsPolicy
	unbuiltGroupings atomic.Int64
	builderTxCount   atomic.Int64 // transactions of the builder

	counters flushCounters
	views    openViews

	writeLock chan struct{} // holds one token: to flush, swap or close
	durable   durableState  // guarded by turn

	mu               sync.RWMutex // guards what follows
	file             *boltfile.File
	catalogue        *catalogue
	live             state
	stored           state // as the last flush left it in the file
	cluster          Cluster
	config           raftConfiguration
	producers        producers
	sharedProducers  int // of them, by requests
	marks            *markIndex
	quarantineRouter *quarantineRouter // the rulings in force, compiled
	lastEvictionMs   int64             // log clock when forgotten producers left memory
	lastFlushIndex   uint64            // index of the last flush or swap
	nextRollupAt     int64             // log clock, in seconds, when a bucket of the file can be rolled up
	current          *head
	flushing         *head         // frozen, being written; else nil
	maintaining      bool          // the next flush has to wait for rows that are being rolled up
	compacting       bool          // the file is being compacted: flushes wait
	headDrained      chan struct{} // closed when Apply may look again whether there is room; nil while nobody waits
	waiters          []indexWaiter
	streams          map[*snapshotReader]struct{}
	closed           bool
	failed           error

	flushRequests chan struct{} // holds a token when the head is over its limit
	done          chan struct{} // closed by Close and by the first failure
	quit          chan struct{} // ends the background goroutine
	background    sync.WaitGroup
	closeOnce     sync.Once
	closeErr      error
	accumulators  sync.Pool // of *sketch.Accumulator

	// onFrozen, when a test sets it, is called by a flush between freezing the
	// head and writing it.
	onFrozen func()

	// onView and onCommit, when a test sets them, are called by a reader after each
	// of the two steps of taking a view, and by a flush before its commit.
	onView, onCommit func()
}

// durableState is what the file holds, as far as the next flush needs to know it.
type durableState struct {
	state            state
	configIndex      uint64 // index of the stored configuration
	cluster          Cluster
	hasBacklog       bool    // the last flush left something to roll up or to drop
	corruptionLogged bool    // a damaged row was found and reported
	oldestRecent     []int64 // by tier, of the last flush; see rows.Fleet
	producers        *storedProducers
	sweep            livenessSweep
	groupings        []storedGrouping // by number
}

// Open opens the state in a file, or creates it, empty and not initialised. It migrates
// a file of an earlier release first; see Migrate.
func Open(path string, o Options) (*DB, error) { return openWith(path, o, os.OpenFile) }

func openWith(path string, o Options, open boltfile.OpenFunc) (*DB, error) {
	db := emptyDB(path, o, open)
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
	db.background.Go(db.flushLoop)
	return db, nil
}

// emptyDB returns a DB without content.
func emptyDB(path string, o Options, open boltfile.OpenFunc) *DB {
	db := &DB{
		path: path, log: o.Logger, headLimit: o.HeadLimit, flushEvery: o.FlushEvery, stagger: o.Stagger,
		onFlush: o.OnFlush, onFatal: o.OnFatal, diskLow: o.DiskLow, openFile: open, rowsPerTx: defaultRowsPerTx, batching: defaultQueryBatching, limits: defaultQueryLimits,
		totalsPolicy: defaultTotalsPolicy,
		writeLock:    make(chan struct{}, 1), streams: make(map[*snapshotReader]struct{}),
		flushRequests: make(chan struct{}, 1), done: make(chan struct{}), quit: make(chan struct{}),
	}
	if db.log == nil {
		db.log = slog.New(slog.DiscardHandler)
	}
	if db.headLimit <= 0 {
		db.headLimit = defaultHeadLimit
	}
	if db.flushEvery == 0 {
		db.flushEvery = defaultFlushEvery
	}
	if db.diskLow == nil {
		db.diskLow = func() bool { return false }
	}
	if db.onFatal == nil {
		db.onFatal = func(err error) { panic(err) }
	}
	return db
}

// installFile makes the content of a file the state. DB.mu and turn are held, or
// nobody else knows db yet.
func (db *DB) installFile(file *boltfile.File, l *loadedFile) {
	db.file, db.catalogue, db.live, db.cluster, db.config = file, l.catalogue, l.state, l.cluster, l.config
	db.catalogue.openedIndex, db.catalogue.changedIndex = l.state.index, l.state.index
	db.producers, db.sharedProducers = l.producers, l.producers.countShared()
	db.marks = l.marks
	db.current, db.flushing, db.lastFlushIndex, db.nextRollupAt = newHead(), nil, l.state.index, 0
	db.stored, db.quarantineRouter = l.state, l.state.quarantineRules.compile()
	db.durable = durableState{state: l.state, configIndex: l.config.index, cluster: l.cluster, producers: l.storedProducers, hasBacklog: len(l.state.removals) > 0, groupings: l.groupings}
	db.commitGroupings(nil)
}

const (
	defaultHeadLimit  = 64 << 20
	defaultFlushEvery = 5 * time.Second

	// closeTimeout is how long Close waits for queries to notice. A reader that
	// hangs in its caller's code keeps the file open after that, not Close.
	closeTimeout = 2 * time.Second
)

// Close flushes, cuts streams and queries short, and closes the file. What
// could not be flushed is in the log. Calling it again returns the same.
func (db *DB) Close() error {
	db.closeOnce.Do(func() { db.closeErr = db.close(!db.readOnly) })
	return db.closeErr
}

// Kill closes without flushing: what a crash leaves behind, for tests of it.
func (db *DB) Kill() error {
	db.closeOnce.Do(func() { db.closeErr = db.close(false) })
	return db.closeErr
}

func (db *DB) close(flush bool) error {
	close(db.quit)
	db.background.Wait()
	var err error
	if flush {
		err = db.Flush(context.Background())
	}
	db.writeLock <- struct{}{} // nobody flushes or swaps from here on
	defer func() { <-db.writeLock }()
	db.mu.Lock()
	db.closed = true
	if db.failed == nil {
		close(db.done)
	}
	file, streams := db.file, db.streams
	db.streams = nil
	db.mu.Unlock()
	for s := range streams {
		s.abort(ErrClosed)
	}
	file.Retire()
	select {
	case <-file.Closed:
		return errors.Join(err, file.CloseErr, removeConverted(db.convertedPath))
	case <-time.After(closeTimeout):
		db.log.Warn("a reader keeps the file open after close", "path", db.path)
		return err
	}
}

// checkUsable returns why nothing can be done any more. DB.mu is held.
func (db *DB) checkUsable() error {
	switch {
	case db.failed != nil:
		return fmt.Errorf("%w: %w", ErrFailed, db.failed)
	case db.closed:
		return ErrClosed
	}
	return nil
}

// stopReason returns why done is closed.
func (db *DB) stopReason() error {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.checkUsable()
}

// fail stops everything after a failed write: what the disk holds is not known,
// and the next sync may well report success without having it.
func (db *DB) fail(err error) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.failed == nil {
		db.failed = err
		if !db.closed {
			close(db.done)
		}
		db.log.Error("stopped after a failed write", "path", db.path, "error", err)
		// On its own, so that it may close this DB. It is meant to end the process.
		go db.onFatal(err)
	}
	return db.checkUsable()
}

// SizeBytes returns the size of the file.
func (db *DB) SizeBytes() int64 {
	return db.fileBytes(func(g *boltfile.File) int64 {
		info, err := g.Disk.Stat()
		if err != nil {
			return 0 // a file that is going away
		}
		return info.Size()
	})
}

// FreeBytes returns how much of the file holds nothing and will be used again.
func (db *DB) FreeBytes() int64 {
	return db.fileBytes(func(g *boltfile.File) int64 {
		s := g.Stats()
		return int64(s.FreePageN+s.PendingPageN) * int64(g.Info().PageSize)
	})
}

func (db *DB) fileBytes(read func(*boltfile.File) int64) int64 {
	db.mu.RLock()
	file := db.file
	ok := db.checkUsable() == nil && file.Acquire()
	db.mu.RUnlock()
	if !ok {
		return 0
	}
	defer file.Release()
	return read(file)
}
