package spool

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

const (
	// lockTimeout is how long open waits for the file lock. A restarted process may start before
	// its predecessor has fully exited.
	lockTimeout = 250 * time.Millisecond

	// maxTxBytes bounds the data that Rewrite writes in one transaction.
	maxTxBytes = 4 << 20
)

// recordsBucket is the name of the bbolt bucket that holds all records. The name includes the
// layout version.
var recordsBucket = []byte("unsent-1")

// spoolFile is an open spool.
type spoolFile struct {
	dir string
	db  *bolt.DB // nil once closed
}

func (f *spoolFile) path(name string) string { return filepath.Join(f.dir, name) }

// openSpoolFile reads the spool in dir and copies its valid records to a new file. The old file is only
// read, so the file that receives commits is always intact and compact.
func openSpoolFile(dir string) (*spoolFile, record.Contents, error) {
	if err := fileops.MkdirAll(dir, 0o700); err != nil {
		return nil, record.Contents{}, fmt.Errorf("spool: %w", err)
	}
	f := &spoolFile{dir: dir}
	for {
		old, err := f.lockExistingFile()
		if err != nil {
			return nil, record.Contents{}, err
		}
		if old == nil {
			continue // the file was replaced during the wait for its lock
		}
		found := old.readRecords(f.path(FileName))
		f.db = old.db
		if len(found.Corruption) > 0 {
			if err := f.preserveCorruptFile(); err != nil {
				old.close()
				return nil, record.Contents{}, err
			}
		}
		_, err = f.Rewrite(found.Records)
		old.close() // releasing the old file's lock is safe, because Rewrite has locked the new file
		if err != nil {
			_ = f.Close() // the Rewrite error is the one to report
			return nil, record.Contents{}, err
		}
		return f, found, nil
	}
}

// preserveCorruptFile keeps the corrupt spool file for inspection, as a hard link named
// DamagedName. The spool file itself is replaced afterwards.
func (f *spoolFile) preserveCorruptFile() error {
	if err := os.Remove(f.path(DamagedName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("spool: %w", err)
	}
	if err := os.Link(f.path(FileName), f.path(DamagedName)); err != nil {
		return fmt.Errorf("spool: %w", err)
	}
	return nil
}

// Commit implements record.Store.
func (f *spoolFile) Commit(put []record.Record, remove [][]byte) error {
	err := fileops.Guard(func() error {
		return f.db.Update(func(tx *bolt.Tx) error {
			t := tx.Bucket(recordsBucket)
			for _, k := range remove {
				if err := t.Delete(k); err != nil {
					return err
				}
			}
			return putAllRecords(t, put)
		})
	})
	if err != nil {
		return fmt.Errorf("spool: %s: %w", f.path(FileName), err)
	}
	return nil
}

func putAllRecords(t *bolt.Bucket, put []record.Record) error {
	for _, r := range put {
		if err := t.Put(r.Key(), r.AppendValue(nil)); err != nil {
			return err
		}
	}
	return nil
}

// Rewrite implements record.Store. It locks the new file before renaming it, so that no other
// process can take the spool in between.
func (f *spoolFile) Rewrite(all []record.Record) (swapped bool, err error) {
	fresh, err := f.writeTempFile(all)
	if err != nil {
		return false, fmt.Errorf("spool: %s: %w", f.path(tempName), err)
	}
	if err := os.Rename(f.path(tempName), f.path(FileName)); err != nil {
		_ = fresh.Close() // the rename error is the one to report
		return false, fmt.Errorf("spool: %w", err)
	}
	old := f.db
	f.db = fresh
	if old != nil {
		// Ignore the error: the old file is obsolete, and may be corrupt.
		_ = fileops.Guard(old.Close)
	}
	if err := fileops.SyncDir(f.dir); err != nil {
		return true, fmt.Errorf("spool: %s: %w", f.dir, err)
	}
	return true, nil
}

// writeTempFile writes the records to a new temporary file and syncs it.
func (f *spoolFile) writeTempFile(all []record.Record) (*bolt.DB, error) {
	if err := os.Remove(f.path(tempName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	db, err := bolt.Open(f.path(tempName), 0o600, &bolt.Options{Timeout: lockTimeout, FreelistType: bolt.FreelistMapType, NoSync: true})
	if err != nil {
		return nil, err
	}
	err = fileops.Guard(func() error {
		if err := putInChunks(db, all); err != nil {
			return err
		}
		return fileops.SyncBolt(db)
	})
	if err != nil {
		_ = fileops.Guard(db.Close) // the write error is the one to report
		return nil, err
	}
	db.NoSync = false
	return db, nil
}

func putInChunks(db *bolt.DB, all []record.Record) error {
	for first := true; first || len(all) > 0; first = false {
		err := db.Update(func(tx *bolt.Tx) error {
			t, err := tx.CreateBucketIfNotExists(recordsBucket)
			if err != nil {
				return err
			}
			for size := 0; size < maxTxBytes && len(all) > 0; all = all[1:] {
				v := all[0].AppendValue(nil)
				size += len(v)
				if err := t.Put(all[0].Key(), v); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Close implements record.Store.
func (f *spoolFile) Close() error {
	if f.db == nil {
		return nil
	}
	err := fileops.Guard(f.db.Close)
	f.db = nil
	return err
}

// isLockTimeout reports whether an error of bolt.Open means that another client holds the file
// lock.
func isLockTimeout(err error) bool { return errors.Is(err, bolterrors.ErrTimeout) }
