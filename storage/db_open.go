package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
)

// Options tune a DB. The zero value is right for production.
type Options struct {
	// HeadLimit is the head size, in bytes, that triggers a flush. 0 means 64 MiB. A larger limit
	// means fewer, longer flushes and a longer replay after a crash.
	HeadLimit int64
	// Logger receives messages for operators. Nil discards them.
	Logger *slog.Logger
	// FlushEvery is the interval between background flushes. 0 means 5 s. With a negative value,
	// only HeadLimit, calls of Flush, and changes of the tokens or the cluster format trigger a flush.
	// Flushes may be up to 36 intervals apart while there are many streams with few points each.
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
	// DiskFull reports whether the disk lacks the room for a pass of archiving, which then pauses. If it
	// is nil, archiving never pauses.
	DiskFull func() bool
	// OnFatal is called once, on its own goroutine, after the first failed write or sync. It should
	// end the process. If it is nil, the DB panics.
	OnFatal func(error)
	// OnHealthChange is for an owner that can replace a damaged file. If it is set, the DB verifies the
	// file in the background, and calls it when Health changes by more than a time. Damage that would
	// fail Open or be fatal halts the DB instead. The function must not block or call the DB.
	OnHealthChange func()
	// VerifyPause is the least time between two regular background verifications. 0 means a minute.
	VerifyPause time.Duration
	// IsLost means that the file once held a state, but is now missing or empty. Open then halts the DB,
	// instead of starting with an empty state. It requires OnHealthChange.
	IsLost bool
	// KeepLayout keeps a file that has no archive in layout 2. All metrics and nodes that it ever had then stay
	// in memory. It is for offline tools, which leave the conversion to the member that later runs on the file.
	KeepLayout bool
	// ArchiveMemoryBytes limits the memory for past label sets in one list of metrics. Zero or less means
	// no limit.
	ArchiveMemoryBytes int64
	// UntimedConsumers lets the callbacks of Sketches and of streamed queries block for any time. It is for an
	// owner that ends stalled consumers itself, and calls BoundExports.
	UntimedConsumers bool
}

const (
	defaultHeadLimitBytes = 64 << 20
	defaultFlushInterval  = 5 * time.Second

	// closeTimeout is how long Close waits for running queries to abort. After that Close returns,
	// and a reader that is blocked in a callback keeps the file open.
	closeTimeout = 2 * time.Second
)

// Open opens the state file at path, or creates an empty, uninitialised one. A file of an earlier
// release is migrated first; see Migrate.
func Open(path string, o Options) (*DB, error) { return openWithFileOpener(path, o, os.OpenFile) }

func openWithFileOpener(path string, o Options, open boltfile.OpenFunc) (*DB, error) {
	db := newDBWithoutFile(path, o, open)
	var err error
	if o.OnHealthChange != nil {
		if db.health, err = newHealthMonitor(path, db.log, o.OnHealthChange); err != nil {
			return nil, err
		}
	}
	if o.IsLost && db.health != nil {
		err = db.openLost()
	} else if err = db.openAndLoad(); isDamage(err) && db.health != nil {
		err = db.openHalted(err)
	}
	if err != nil {
		return nil, err
	}
	db.backgroundGoroutines.Go(db.flushLoop)
	if db.health != nil {
		db.backgroundGoroutines.Go(func() { db.verifyLoop(cmp.Or(o.VerifyPause, defaultVerifyPause)) })
	}
	return db, nil
}

func (db *DB) openAndLoad() error {
	file, err := boltfile.Open(db.path, db.openFile)
	if err == nil {
		file, err = migrateIfNeeded(context.Background(), file, db.openFile, db.log)
	}
	if err != nil {
		return err
	}
	if err := db.archiveBeforeLoad(file); err != nil {
		return errors.Join(err, file.Close())
	}
	if file, err = db.compactAtOpen(file); err != nil {
		return err
	}

	l, err := loadFile(file)
	if err == nil {
		err = fileops.SyncDir(filepath.Dir(db.path))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", db.path, err), file.Close())
	}
	db.installFile(file, l)
	if err := db.health.checkPagesIfUnconfirmed(file); err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", db.path, err), file.Close())
	}
	return nil
}

// openHalted locks a file that cannot be loaded, and leaves the DB empty and uninitialised. It keeps
// the applied index and the deduplication table if they are readable, because a replacement must
// cover both.
func (db *DB) openHalted(damage error) (err error) {
	l := &loadedFile{catalogue: newCatalogue(), storedProducers: dedup.NewStored(dedup.NewTable()), marks: marks.NewTable()}
	if err := l.readIndexAndProducers(db.path); err != nil {
		db.log.Warn("cannot read the deduplication table of the damaged state file", "path", db.path, "error", err)
	}
	if db.unlockUnloadedFile, err = Hold(db.path); err != nil {
		return errors.Join(damage, err)
	}
	db.installFile(nil, l)
	db.health.recordDamage(nil, damage, true)
	return nil
}

// newDBWithoutFile returns a DB with its options set and no file.
func newDBWithoutFile(path string, o Options, open boltfile.OpenFunc) *DB {
	db := &DB{
		path: path, log: cmp.Or(o.Logger, slog.New(slog.DiscardHandler)), openFile: open,
		headLimitBytes: cmp.Or(max(0, o.HeadLimit), defaultHeadLimitBytes),
		flushInterval:  cmp.Or(o.FlushEvery, defaultFlushInterval), firstFlushDelay: o.Stagger,
		onFlush: o.OnFlush, onFatal: o.OnFatal, isDiskLow: o.DiskLow, isDiskFull: o.DiskFull,
		maintenanceRowsPerTx: defaultRowsPerTx, totalsPolicy: defaultTotalsPolicy,
		archivePolicy: defaultArchivePolicy, keepsLayout: o.KeepLayout, archiveMemoryBytes: o.ArchiveMemoryBytes,
		hasUntimedConsumers: o.UntimedConsumers,
		queryBatching:       defaultQueryBatching, queryLimits: defaultQueryLimits, dayMergePolicy: defaultDayMergePolicy,
		subtractionPolicy: defaultSubtractionPolicy,
		maxErasedNames:    erasure.MaxNames, sweepLock: make(chan struct{}, 1),
		writeLock: make(chan struct{}, 1), flushRequests: make(chan struct{}, 1),
		stopSignal: stopSignal{stopped: make(chan struct{})}, stopFlushLoop: make(chan struct{}),
	}
	db.shares = shareIndex{&db.mu, &db.stateMachine}

	if db.isDiskLow == nil {
		db.isDiskLow = func() bool { return false }
	}
	if db.isDiskFull == nil {
		db.isDiskFull = func() bool { return false }
	}
	if db.onFatal == nil {
		db.onFatal = func(err error) { panic(err) }
	}
	return db
}

// compactAtOpen compacts a file that is more than half empty. If compaction fails, the file is used
// unchanged.
func (db *DB) compactAtOpen(g *boltfile.File) (*boltfile.File, error) {
	if err := boltfile.RemoveCompacted(db.path); err != nil {
		db.log.Warn("cannot remove the temporary file of an interrupted compaction", "path", db.path, "error", err)
	}
	if !g.IsWorthCompacting() || hasAlarm(db.path) {
		return g, nil
	}
	began := time.Now()
	before, _ := g.SizeAndFree()
	into, err := g.Compact(db.path, db.openFile)
	if errors.Is(err, boltfile.ErrUnknownFile) {
		return nil, errors.Join(err, g.Close())
	}
	if err != nil {
		db.log.Warn("the file is more than half empty and cannot be compacted", "path", db.path, "error", err)
		return g, nil
	}
	after, _ := into.SizeAndFree()
	db.flushCounters.compactions.Add(1)
	db.log.Info("compacted", "path", db.path, "before", before, "after", after, "took", time.Since(began))
	return into, g.Close()
}

// OpenReadOnly opens a state file, such as a backup, for queries. No process may be writing it, and
// it is never modified. Writes fail with ErrReadOnly, and so do queries of a metric with an
// unfinished delete. Between the steps of a delete, quarantine or release, Metrics and Walk return its
// partial result, and Stats.RemovalBacklog is not 0. A file of layout 1 is read through a temporary
// converted copy.
func OpenReadOnly(path string) (*DB, error) {
	g, err := boltfile.OpenToRead(path)
	if err == nil {
		err = g.Check()
	}
	converted := ""
	if err == nil && hasOldLayout(g) {
		g, converted, err = openMigratedCopy(g)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	l, err := loadFile(g)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), g.Close(), boltfile.RemoveCopy(converted))
	}
	db := newDBWithoutFile(path, Options{FlushEvery: -1}, os.OpenFile)
	db.readOnly, db.migratedCopyPath = true, converted
	db.installFile(g, l)
	return db, nil
}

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
		if err = db.Flush(context.Background()); err == nil {
			err = db.archiveAtClose()
		}
		if db.Health().Halted {
			err = nil // the damage has been reported, and the head is still in the Raft log
		}
	}
	db.writeLock <- struct{}{} // blocks further flushes and file replacements
	defer db.unlockWriter()
	db.stop(ErrClosed)
	for _, s := range db.snapshotReaders.list() {
		s.abort(ErrClosed)
		db.snapshotReaders.remove(s)
	}
	if db.file == nil {
		return db.unlockUnloadedFile()
	}
	db.file.Retire()
	select {
	case <-db.file.Closed:
		return errors.Join(err, db.file.CloseErr, boltfile.RemoveCopy(db.migratedCopyPath))
	case <-time.After(closeTimeout):
		db.log.Warn("state file is still open after close: a reader has not finished", "path", db.path)
		return err
	}
}
