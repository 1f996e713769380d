package spool

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"syscall"

	bolt "go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
)

const (
	// chunkBytes bounds the memory of the records that Load and Rewrite handle at a time. A smaller
	// value costs Rewrite more transactions.
	chunkBytes = 1 << 20

	// recordOverheadBytes is about the memory that bbolt needs for a record, apart from its value.
	recordOverheadBytes = 128

	// pageBytes replaces bbolt's default, the page size of the system. Each commit writes several whole pages.
	pageBytes = 4096
)

// recordsBucket is the name of the bbolt bucket that holds all records. The name includes the
// layout version.
var recordsBucket = []byte("unsent-1")

// spoolFile is the record.Store of a directory.
type spoolFile struct {
	dir    string
	name   string   // of the file that openAndLock locks; it changes with the mark
	osFile *os.File // the locked file; nil before Load and after Close
	db     *bolt.DB // owns osFile; nil unless bbolt has opened that file
}

func (f *spoolFile) path(name string) string { return filepath.Join(f.dir, name) }

// Commit implements record.Store.
func (f *spoolFile) Commit(put iter.Seq[record.Record], remove [][]byte) (changed bool, err error) {
	txID := 0
	update := func(tx *bolt.Tx) error {
		txID = tx.ID()
		t := tx.Bucket(recordsBucket)
		t.FillPercent = 1 // deltas are only appended
		for _, k := range remove {
			if err := t.Delete(k); err != nil {
				return err
			}
		}
		for r := range put {
			if err := t.Put(r.Key(), r.AppendValue(nil)); err != nil {
				return err
			}
		}
		return nil
	}
	updateErr := fileops.Guard(func() error { return f.db.Update(update) })
	if errors.Is(updateErr, fileops.ErrPages) { // bbolt has panicked, and may still hold its locks
		return true, wrapError(fmt.Errorf("%s: %w", f.path(FileName), updateErr))
	}

	// A transaction takes effect with its last write, that of the meta page. If the file lacks that page, it is unchanged.
	changed = true
	_ = fileops.Guard(func() error { // after an error, the file counts as changed
		return f.db.View(func(tx *bolt.Tx) error {
			changed = tx.ID() >= txID
			releaseMappedPages(tx.DB(), tx.Size())
			return nil
		})
	})

	if updateErr != nil {
		return changed, wrapError(fmt.Errorf("%s: %w", f.path(FileName), updateErr))
	}
	return true, nil
}

// Rewrite implements record.Store. It locks the new file before renaming it, so that no other
// process can take the spool in between.
func (f *spoolFile) Rewrite(all iter.Seq[record.Record]) (changed bool, err error) {
	// One rename must both replace the records and end their mark.
	fresh := &spoolFile{dir: f.dir, name: FileName}
	if f.name != FileName {
		fresh.name = markedName
	}

	err = fileops.Guard(func() error { return fresh.writeTempFile(all) })
	if err == nil && fileops.PinsOpenFiles {
		err = fresh.Close() // closingStore keeps other processes out, and opens the file again
	}
	if err == nil {
		err = fileops.Rename(f.path(tempName), f.path(fresh.name))
	}
	if err != nil {
		// A partial file would take the last free space of the disk. The first error is the one to report.
		_ = fresh.Close()
		_ = os.Remove(f.path(tempName))
		return false, wrapError(fmt.Errorf("replace %s: %w", f.path(FileName), err))
	}

	_ = f.Close() // the old file is obsolete, and may be corrupt
	*f = *fresh
	if err := f.syncName(); err != nil {
		return true, err
	}
	return true, f.restoreName()
}

// writeTempFile opens f as a new temporary file, writes the records to it and syncs it.
func (f *spoolFile) writeTempFile(all iter.Seq[record.Record]) (err error) {
	if err := os.Remove(f.path(tempName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f.db, err = bolt.Open(f.path(tempName), 0o600, &bolt.Options{
		Timeout:      lockTimeout,
		PageSize:     pageBytes,
		FreelistType: bolt.FreelistMapType,
		NoSync:       true,
		OpenFile: func(name string, flags int, mode os.FileMode) (_ *os.File, err error) {
			f.osFile, err = openFile(name, flags, mode)
			return f.osFile, err
		},
	})
	if err != nil {
		return err
	}

	if err := putInChunks(f.db, all); err != nil {
		return err
	}
	f.db.NoSync = false
	return fileops.SyncBolt(f.db)
}

// putInChunks creates recordsBucket and fills it, in transactions of about chunkBytes.
func putInChunks(db *bolt.DB, all iter.Seq[record.Record]) error {
	var keys, values [][]byte
	putChunk := func(tx *bolt.Tx) error {
		releaseMappedPages(tx.DB(), tx.Size())
		t, err := tx.CreateBucketIfNotExists(recordsBucket)
		if err != nil {
			return err
		}
		t.FillPercent = 1
		for i, k := range keys {
			if err := t.Put(k, values[i]); err != nil {
				return err
			}
		}
		return nil
	}

	size := 0
	for r := range all {
		value := r.AppendValue(nil)
		keys, values = append(keys, r.Key()), append(values, value)
		size += len(value) + recordOverheadBytes
		if size < chunkBytes {
			continue
		}

		if err := db.Update(putChunk); err != nil {
			return err
		}
		keys, values = keys[:0], values[:0]
		size = 0
	}
	return db.Update(putChunk)
}

// Sync implements record.Store.
func (f *spoolFile) Sync() error {
	if err := fileops.Sync(f.osFile); err != nil {
		return wrapError(err)
	}
	return f.syncName()
}

// Clear implements record.Store.
func (f *spoolFile) Clear() error {
	if err := f.truncate(); err != nil {
		return err
	}
	return f.restoreName()
}

// truncate empties the file, because a removed file would no longer lock the directory. Every release reads a
// file of no bytes as an empty spool.
func (f *spoolFile) truncate() error {
	// The last rename may not be durable. A power failure would then bring back the file before it.
	if err := f.syncName(); err != nil {
		return err
	}

	if err := f.osFile.Truncate(0); err != nil {
		return wrapError(err)
	}
	if err := fileops.Sync(f.osFile); err != nil {
		return wrapError(err)
	}
	return nil
}

// Close implements record.Store.
func (f *spoolFile) Close() error {
	db, file := f.db, f.osFile
	f.db, f.osFile = nil, nil

	switch {
	case db != nil:
		return fileops.Guard(db.Close)
	case file != nil:
		return errors.Join(fileops.Unlock(file), file.Close())
	}
	return nil
}

// wrapError returns err as an error of this package. It adds record.ErrUnwritable if that applies.
func wrapError(err error) error {
	switch {
	case errors.Is(err, ErrLocked):
		return err
	case isUnwritable(err):
		return fmt.Errorf("spool: %w: %w", record.ErrUnwritable, err)
	}
	return fmt.Errorf("spool: %w", err)
}

// isUnwritable reports whether err shows a disk that is read-only, or has no blocks, inodes or quota left.
func isUnwritable(err error) bool {
	for _, cause := range fileops.Errnos(syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS) {
		if errors.Is(err, cause) || textmatch.IsFailedBoltGrowth(err, cause) {
			return true
		}
	}
	return false
}
