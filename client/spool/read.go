package spool

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"

	bolt "go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// existingSpoolFile is the spool file found at startup. It may be too corrupt for bbolt to open.
type existingSpoolFile struct {
	osFile  *os.File
	db      *bolt.DB // nil if bbolt could not open the file
	openErr error    // the error from bbolt if db is nil
}

// lockExistingFile opens and locks the spool file. It returns nil, nil if another process replaced the
// file in the meantime.
func (f *spoolFile) lockExistingFile() (*existingSpoolFile, error) {
	h := &existingSpoolFile{}
	err := fileops.Guard(func() (err error) {
		h.db, err = bolt.Open(f.path(FileName), 0o600, &bolt.Options{
			Timeout: lockTimeout,
			OpenFile: func(name string, flag int, mode os.FileMode) (*os.File, error) {
				raw, err := os.OpenFile(name, flag, mode)
				h.osFile = raw
				return raw, err
			},
		})
		return err
	})
	switch {
	case err == nil:
		if !f.isFileAtPath(h.osFile) {
			h.close()
			return nil, nil
		}
	case isLockTimeout(err):
		return nil, fmt.Errorf("%s: %w", f.path(FileName), ErrLocked)
	case h.osFile == nil:
		return nil, fmt.Errorf("spool: %w", err) // the OS could not open the file, so this is not corruption
	default:
		h.db, h.openErr = nil, err
	}
	return h, nil
}

// isFileAtPath reports whether the spool's path still refers to the open file raw.
func (f *spoolFile) isFileAtPath(raw *os.File) bool {
	a, err := raw.Stat()
	if err != nil {
		return false
	}
	b, err := os.Stat(f.path(FileName))
	return err == nil && os.SameFile(a, b)
}

// readRecords returns all valid records. It skips corrupt records, and stops at the first page that
// bbolt cannot read.
func (f *existingSpoolFile) readRecords(path string) (found record.Contents) {
	damaged := func(err error) {
		found.Corruption = append(found.Corruption, fmt.Errorf("spool: %s: %w", path, err))
	}
	if f.db == nil {
		damaged(f.openErr)
		return found
	}
	err := fileops.Guard(func() error {
		return f.db.View(func(tx *bolt.Tx) error {
			if err := f.checkIntegrity(tx); err != nil {
				damaged(err) // continue with the readable records
			}
			t := tx.Bucket(recordsBucket)
			if t == nil {
				if k, _ := tx.Cursor().First(); k != nil {
					return fmt.Errorf("file has unknown table %q", k)
				}
				return nil
			}
			var last []byte
			c := t.Cursor()
			for k, v := c.First(); k != nil; k, v = c.Next() {
				if bytes.Compare(k, last) <= 0 {
					return errors.New("record keys are out of order")
				}
				last = bytes.Clone(k)
				r, err := record.Decode(k, v)
				if err != nil {
					damaged(fmt.Errorf("record %x: %w", k, err))
					continue
				}
				found.Records = append(found.Records, r)
			}
			return nil
		})
	})
	if err != nil {
		damaged(fmt.Errorf("%w; stopped reading after %d records", err, len(found.Records)))
	}
	return found
}

// checkIntegrity verifies that the file is not truncated and that both meta pages are valid.
func (f *existingSpoolFile) checkIntegrity(tx *bolt.Tx) error {
	info, err := f.osFile.Stat()
	if err != nil {
		return err
	}
	if info.Size() < tx.Size() {
		return fmt.Errorf("file is truncated: it ends at byte %d of %d", info.Size(), tx.Size())
	}
	for i := range int64(2) {
		if err := f.checkMetaPage(i * int64(tx.DB().Info().PageSize)); err != nil {
			return fmt.Errorf("bbolt meta page %d: %w: the last commit to the spool may be lost", i, err)
		}
	}
	return nil
}

// checkMetaPage verifies the checksum of the bbolt meta page at the given offset. If one of the two
// meta pages is corrupt, bbolt silently uses the other, which may undo the last commit.
//
//	0              16                              72
//	+--------------+-------------------------------+----------------------------+
//	| page header  | magic, version, ... txid      | FNV-1a of bytes 16-71, u64 |
//	+--------------+-------------------------------+----------------------------+
func (f *existingSpoolFile) checkMetaPage(at int64) error {
	var page [80]byte
	if _, err := f.osFile.ReadAt(page[:], at); err != nil {
		return err
	}
	sum := fnv.New64a()
	sum.Write(page[16:72]) // writing to a hash never fails
	if sum.Sum64() != binary.NativeEndian.Uint64(page[72:]) {
		return errors.New("checksum mismatch")
	}
	return nil
}

// close closes the file, unless Rewrite has already closed it. It ignores errors, since any
// corruption has already been reported.
func (f *existingSpoolFile) close() {
	if f.db != nil {
		_ = fileops.Guard(f.db.Close)
	} else if f.osFile != nil {
		_ = f.osFile.Close()
	}
}
