package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
)

// compactAtOpen compacts a file that is more than half empty. If compaction fails, the file is used
// unchanged.
func (db *DB) compactAtOpen(g *boltfile.File) (*boltfile.File, error) {
	if err := boltfile.RemoveCompacted(db.path); err != nil {
		db.log.Warn("cannot remove the temporary file of an interrupted compaction", "path", db.path, "error", err)
	}
	if !g.IsWorthCompacting() {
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

// Compact rewrites the file without its free pages. Queries, Apply and snapshot readers continue
// meanwhile; flushes wait. ctx cancels only the wait for the write lock. The copy is synced before
// it replaces the file.
func (db *DB) Compact(ctx context.Context) error {
	if err := db.lockWriter(ctx); err != nil {
		return err
	}
	defer db.unlockWriter()
	db.beginMaintenance()
	defer db.endWrite()
	old := db.file
	before, _ := old.SizeAndFree()
	into, err := old.Compact(db.path, db.openFile)
	switch {
	case errors.Is(err, boltfile.ErrUnknownFile):
		return db.fail(err)
	case err != nil:
		return err
	}
	db.mu.Lock()
	db.file = into
	db.mu.Unlock()
	old.Retire()
	after, _ := into.SizeAndFree()
	db.flushCounters.compactions.Add(1)
	db.log.Info("compacted", "path", db.path, "before", before, "after", after)
	return nil
}

// Replace installs the file at path as the new state and discards the head. The file is renamed to
// the DB's path, so it must be on the same file system. It is migrated and verified first; a
// corrupt file, or one from another cluster, is rejected and the state stays unchanged. Running
// readers continue on the old file, and the last of them closes it.
func (db *DB) Replace(path string) error {
	if err := Migrate(context.Background(), path, db.log); err != nil {
		return err
	}
	f, err := VerifyFile(path)
	if err != nil {
		return err
	}
	if err := db.lockWriter(context.Background()); err != nil {
		return err
	}
	defer db.unlockWriter()
	if own, ok := db.Cluster(); ok && !own.sameIdentity(f.Cluster) {
		return fmt.Errorf("%w: the file belongs to cluster %q (precision %d) and this member to %q (precision %d); ids, precisions and tier widths must match",
			ErrCluster, f.Cluster.ID, f.Cluster.Precision, own.ID, own.Precision)
	}
	file, err := boltfile.Open(path, db.openFile)
	if err != nil {
		return err
	}
	l, err := loadFile(file)
	if err == nil {
		err = file.Disk.Sync()
	}
	if err == nil {
		err = os.Rename(path, db.path)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("replace %s: %w", db.path, err), file.Close())
	}
	if err := fileops.SyncDir(filepath.Dir(db.path)); err != nil {
		// The rename may not be durable, so a restart could find either file.
		return errors.Join(db.fail(err), file.Close())
	}
	db.mu.Lock()
	old := db.file
	db.installFile(file, l)
	db.notifyApplied()
	db.mu.Unlock()
	old.Retire()
	db.log.Info("state replaced", "path", db.path, "index", f.Index)
	return nil
}

// CoveredBy returns ErrForgotten if the state file at path lacks batches that this DB has ingested.
// Producers that have expired in that file are ignored. A later state of the same log always
// passes. The file must not be open for writing, and a file of an earlier release needs Migrate
// first.
func (db *DB) CoveredBy(path string) error {
	var later *dedup.Stored
	var clockMs int64
	if err := boltfile.View(path, func(tx *bbolt.Tx, _ *os.File) error {
		s, err := readState(tx)
		if err == nil {
			// the other file has dropped the producers that had expired at this time
			clockMs = max(s.expiryClockMs, s.peakExpiryClockMs)
			later, err = readProducers(tx)
		}
		return err
	}); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	table := later.CloneTable()
	db.mu.RLock()
	defer db.mu.RUnlock()
	if id, missing := db.producers.FindMissing(table, clockMs); missing > 0 {
		return fmt.Errorf("%w: at least %d batches of producer %s are missing", ErrForgotten, missing, ProducerID(id))
	}
	return nil
}

// FlushedState describes the state file alone, without the unflushed data in the head. A restart
// would begin from this state. It returns false if nothing has been flushed yet.
func (db *DB) FlushedState() (FlushedState, bool) {
	file, err := db.acquireFile()
	if err != nil {
		return FlushedState{}, false
	}
	defer file.Release()
	var f FlushedState
	err = file.Read(func(tx *bbolt.Tx) (err error) {
		f, err = readFlushedState(tx)
		return err
	})
	if err != nil {
		db.log.Error("cannot read the state record of the file", "path", db.path, "error", err)
		return FlushedState{}, false
	}
	return f, f.Index > 0
}
