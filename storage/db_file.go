package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// The methods in this file measure, check, copy or replace the state file as a whole.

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

// PageBytes returns the size of the file's pages, used or free. Unlike SizeBytes, it omits the unwritten end of
// about 16 MiB, which takes no space on most file systems.
func (db *DB) PageBytes() int64 {
	file, err := db.acquireFile()
	if err != nil {
		return 0
	}
	defer file.Release()

	size, _ := file.SizeAndFree()
	return size
}

// FreeBytes returns the size of the file's free pages, which bbolt will reuse.
func (db *DB) FreeBytes() int64 {
	file, err := db.acquireFile()
	if err != nil {
		return 0
	}
	defer file.Release()

	reusable, pending := file.FreeBytes()
	return reusable + pending
}

// ReusableBytes returns the part of FreeBytes that the next flush can use. Freed pages become reusable
// with the first transaction after their last reader has ended.
func (db *DB) ReusableBytes() int64 {
	file, err := db.acquireFile()
	if err != nil {
		return 0
	}
	defer file.Release()

	reusable, _ := file.FreeBytes()
	return reusable
}

var (
	errFileLost    = errors.New("the file is missing or empty")
	errFileDeleted = errors.New(`the file was deleted while it was open; if no other member has the data, run "dmt backup" before this one stops`)
)

// openLost halts a DB whose file has lost its state; see Options.IsLost. An empty file holds the lock.
func (db *DB) openLost() error {
	placeholder, err := os.OpenFile(db.path, os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return err
	}
	if err := placeholder.Close(); err != nil {
		return err
	}
	return db.openHalted(newDamagedError("all", db.path, errFileLost))
}

// findDeletion returns the damage if the open file has lost its name, and so would be gone after a restart.
func (db *DB) findDeletion() *DamagedError {
	if _, err := os.Stat(db.path); db.health != nil && errors.Is(err, os.ErrNotExist) {
		return newDamagedError("all", db.path, errFileDeleted)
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
	if db.health.observe(file, err) != nil {
		db.log.Error("cannot read the state record of the file", "path", db.path, "error", err)
		return FlushedState{}, false
	}
	return f, f.Index > 0
}

// Check flushes, and then checks the open file as CheckFile does. Queries, Apply and flushes
// continue meanwhile.
func (db *DB) Check(ctx context.Context, progress func(records uint64)) (Report, error) {
	if err := db.Flush(ctx); err != nil && !db.Health().Halted {
		return Report{}, err
	}
	return db.verify(&verifier{ctx: ctx, stopSignal: &db.stopSignal, onProgress: progress}, (*verifier).check)
}

// OpenStream returns a reader for a snapshot of the state file, with its FlushedState and its size
// in bytes. The caller must close the reader. Read returns ErrClosed after the DB is closed, ctx's
// error after ctx is done, and ErrSlow after 30 s without a Read or when BoundStreams aborts it.
// An empty Read, which may come from another goroutine, thus keeps the snapshot open.
func (db *DB) OpenStream(ctx context.Context) (io.ReadCloser, FlushedState, int64, error) {
	file, err := db.acquireFile()
	if err != nil {
		return nil, FlushedState{}, 0, err
	}
	s := &snapshotReader{file: file, log: db.log, openReaders: &db.snapshotReaders}
	f, err := s.begin(ctx)
	// A concurrent Close either finds the reader registered, or has already stopped the DB.
	if err = cmp.Or(db.health.observe(file, err), db.stoppedError()); err != nil {
		return nil, FlushedState{}, 0, errors.Join(err, s.Close())
	}
	if db.health != nil {
		signal(db.health.verifySoon) // the receiver verifies the copy, but may not report its findings
	}
	return s, f, s.sizeBytes, nil
}

// BoundStreams aborts the snapshot readers that pin more than most bytes of disk space, either as
// freed pages or as a replaced file. It spares those that began during an export that is still running.
func (db *DB) BoundStreams(most int64) {
	for _, s := range db.snapshotReaders.list() {
		s.abortIfHolding(most)
	}
}

// BoundExports is BoundStreams for calls of Sketches, and for streamed queries older than 30 s. It spares
// those that began during a snapshot reader that is still open.
func (db *DB) BoundExports(most int64) {
	for _, e := range db.exportReaders.list() {
		e.abortIfHolding(most, db.log)
	}
}

// Compact rewrites the file without its free pages. Queries, Apply and snapshot readers continue
// meanwhile; flushes wait. ctx cancels only the wait for the write lock. The copy is synced before
// it replaces the file.
func (db *DB) Compact(ctx context.Context) error {
	if err := db.lockWriter(ctx); err != nil {
		return err
	}
	defer db.unlockWriter()
	if hasAlarm(db.path) {
		return newDamagedError("all", "see "+db.path+alarmSuffix, errors.New("a damaged file is not compacted, which could lose records"))
	}
	db.beginMaintenance()
	defer db.endWrite()
	old := db.file
	before, _ := old.SizeAndFree()
	into, err := old.Compact(db.path, db.openFile)
	switch {
	case errors.Is(err, boltfile.ErrUnknownFile):
		return db.fail(err)
	case err != nil:
		return db.health.observe(old, err)
	}
	db.mu.Lock()
	db.file = into
	db.health.setFile(into)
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
// readers continue on the old file, and the last of them closes it. An old file with known damage is
// kept under the suffix ".damaged", in place of an earlier one, unless it is missing or empty.
func (db *DB) Replace(path string) error {
	if fileops.PinsOpenFiles {
		return fileops.ErrPinned
	}
	if err := Migrate(context.Background(), path, db.log); err != nil {
		return err
	}
	f, err := VerifyFile(path)
	if err != nil {
		return err
	}

	db.writeLock <- struct{}{} // unlike lockWriter, this also serves a halted DB
	defer db.unlockWriter()
	if err := db.stoppedError(); err != nil {
		return err
	}
	own, _ := db.Cluster()
	if err := checkSameCluster(own, f.Cluster); err != nil {
		return err
	}

	file, err := boltfile.Open(path, db.openFile)
	if err != nil {
		return err
	}
	var l *loadedFile
	if err = db.archiveBeforeLoad(file); err == nil {
		l, err = loadFile(file)
	}
	if err == nil {
		err = fileops.Sync(file.Disk)
	}
	if err == nil {
		err = renameOverStateFile(path, db.path, db.Health())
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
	db.health.update(file, func(h *Health) { *h = Health{VerifiedAt: time.Now()} })
	if old != nil {
		old.Retire()
	} else if err := db.unlockUnloadedFile(); err != nil {
		db.log.Warn("cannot close the damaged state file", "path", db.path, "error", err)
	}
	db.log.Info("state replaced", "path", db.path, "index", f.Index)
	return nil
}
