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
	path       string
	log        *slog.Logger
	headLimit  int64
	flushEvery time.Duration
	stagger    time.Duration
	onFlush    func(FlushInfo)
	onFatal    func(error)
	diskLow    func() bool
	openFile   boltfile.OpenFunc
	readOnly   bool   // see OpenReadOnly
	converted  string // path of a temporary copy that Close removes
	work       int    // defaultWork; a test sets less
	pace       pace   // defaultPace; a test sets less
	limits     queryLimits

	totalsPolicy     totalsPolicy
	unbuiltGroupings atomic.Int64
	builds           atomic.Int64 // transactions of the builder

	tally tally
	views openViews

	turn    chan struct{} // holds one token: to flush, swap or close
	durable durable       // guarded by turn

	mu          sync.RWMutex // guards what follows
	gen         *boltfile.File
	names       *catalogue
	live        state
	stored      state // as the last flush left it in the file
	cluster     Cluster
	config      configuration
	producers   producers
	shared      int // of them, by requests
	marks       *marks
	shadows     *shadows // the rulings in force, compiled
	forgottenMs int64    // log clock when forgotten producers left memory
	idleFrom    uint64   // index of the last flush or swap
	rollUpFrom  int64    // log clock, in seconds, when a bucket of the file can be rolled up
	current     *head
	flushing    *head         // frozen, being written; else nil
	tidying     bool          // the next flush has to wait for rows that are being rolled up
	rewriting   bool          // the file is being compacted: flushes wait
	room        chan struct{} // closed when Apply may look again whether there is room; nil while nobody waits
	waiters     []waiter
	streams     map[*stream]struct{}
	closed      bool
	failed      error

	wantFlush    chan struct{} // holds a token when the head is over its limit
	done         chan struct{} // closed by Close and by the first failure
	quit         chan struct{} // ends the background goroutine
	background   sync.WaitGroup
	closeOnce    sync.Once
	closeErr     error
	accumulators sync.Pool // of *sketch.Accumulator

	// onFrozen, when a test sets it, is called by a flush between freezing the
	// head and writing it.
	onFrozen func()

	// onView and onCommit, when a test sets them, are called by a reader after each
	// of the two steps of taking a view, and by a flush before its commit.
	onView, onCommit func()
}

// durable is what the file holds, as far as the next flush needs to know it.
type durable struct {
	state        state
	config       uint64 // index of the stored configuration
	cluster      Cluster
	backlog      bool    // the last flush left something to roll up or to drop
	damaged      bool    // a damaged row was found and reported
	oldestRecent []int64 // by tier, of the last flush; see rows.Fleet
	producers    *storedProducers
	sweep        livenessSweep
	groupings    []storedGrouping // by number
}

// Open opens the state in a file, or creates it, empty and not initialised. It migrates
// a file of an earlier release first; see Migrate.
func Open(path string, o Options) (*DB, error) { return openWith(path, o, os.OpenFile) }

func openWith(path string, o Options, open boltfile.OpenFunc) (*DB, error) {
	db := emptyDB(path, o, open)
	gen, err := boltfile.Open(path, open)
	if err == nil {
		gen, err = migrated(context.Background(), gen, open, db.log)
	}
	if err == nil {
		gen, err = db.compactAtOpen(gen)
	}
	if err != nil {
		return nil, err
	}
	l, err := loadFile(gen)
	if err == nil {
		err = fileops.SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), gen.Close())
	}
	db.adopt(gen, l)
	db.background.Go(db.flushLoop)
	return db, nil
}

// emptyDB returns a DB without content.
func emptyDB(path string, o Options, open boltfile.OpenFunc) *DB {
	db := &DB{
		path: path, log: o.Logger, headLimit: o.HeadLimit, flushEvery: o.FlushEvery, stagger: o.Stagger,
		onFlush: o.OnFlush, onFatal: o.OnFatal, diskLow: o.DiskLow, openFile: open, work: defaultWork, pace: defaultPace, limits: defaultQueryLimits,
		totalsPolicy: defaultTotalsPolicy,
		turn:         make(chan struct{}, 1), streams: make(map[*stream]struct{}),
		wantFlush: make(chan struct{}, 1), done: make(chan struct{}), quit: make(chan struct{}),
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

// adopt makes the content of a file the state. DB.mu and turn are held, or
// nobody else knows db yet.
func (db *DB) adopt(gen *boltfile.File, l *loaded) {
	db.gen, db.names, db.live, db.cluster, db.config = gen, l.names, l.state, l.cluster, l.config
	db.names.since, db.names.changed = l.state.index, l.state.index
	db.producers, db.shared = l.producers, l.producers.shared()
	db.marks = l.marks
	db.current, db.flushing, db.idleFrom, db.rollUpFrom = newHead(), nil, l.state.index, 0
	db.stored, db.shadows = l.state, l.state.rulings.shadows()
	db.durable = durable{state: l.state, config: l.config.index, cluster: l.cluster, producers: l.durable, backlog: len(l.state.removals) > 0, groupings: l.groupings}
	db.groupingsStored(nil)
}

const (
	defaultHeadLimit  = 64 << 20
	defaultFlushEvery = 5 * time.Second

	// closeWait is how long Close waits for queries to notice. A reader that
	// hangs in its caller's code keeps the file open after that, not Close.
	closeWait = 2 * time.Second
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
	db.turn <- struct{}{} // nobody flushes or swaps from here on
	defer func() { <-db.turn }()
	db.mu.Lock()
	db.closed = true
	if db.failed == nil {
		close(db.done)
	}
	gen, streams := db.gen, db.streams
	db.streams = nil
	db.mu.Unlock()
	for s := range streams {
		s.cut(ErrClosed)
	}
	gen.Retire()
	select {
	case <-gen.Closed:
		return errors.Join(err, gen.CloseErr, removeConverted(db.converted))
	case <-time.After(closeWait):
		db.log.Warn("a reader keeps the file open after close", "path", db.path)
		return err
	}
}

// usable returns why nothing can be done any more. DB.mu is held.
func (db *DB) usable() error {
	switch {
	case db.failed != nil:
		return fmt.Errorf("%w: %w", ErrFailed, db.failed)
	case db.closed:
		return ErrClosed
	}
	return nil
}

// stopped returns why done is closed.
func (db *DB) stopped() error {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.usable()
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
	return db.usable()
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
	gen := db.gen
	ok := db.usable() == nil && gen.Acquire()
	db.mu.RUnlock()
	if !ok {
		return 0
	}
	defer gen.Release()
	return read(gen)
}
