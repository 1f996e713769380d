package spool

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"

	bolt "go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// Load implements record.Store. It only reads the file, which may be corrupt. Commits go to the file
// that the next Rewrite creates. A system error fails Load, because the file may be intact.
func (f *spoolFile) Load(add func(record.Record)) (corruption []error, err error) {
	if err := f.openAndLock(); err != nil {
		return nil, err
	}
	info, err := f.osFile.Stat()
	if err != nil {
		return nil, wrapError(err)
	}
	if info.Size() == 0 {
		return nil, nil // bbolt would initialise the file, and leave a corrupt fragment on a full disk
	}
	if err := f.readMark(add); err != nil {
		return nil, wrapError(err)
	}

	report := func(err error) {
		corruption = append(corruption, fmt.Errorf("spool: %s: %w", f.path(f.name), err))
	}
	err = fileops.Guard(func() (err error) {
		f.db, err = bolt.Open(f.path(f.name), 0o600, &bolt.Options{
			Timeout:  lockTimeout,
			ReadOnly: fileops.PinsOpenFiles, // on Windows, bbolt would resize the file, and wait for the lock that f holds
			OpenFile: func(string, int, os.FileMode) (*os.File, error) { return f.osFile, nil },
		})
		return fileops.ExplainBoltOpen(f.path(f.name), err)
	})
	switch {
	case err == nil:
		if err := f.readRecords(info.Size(), add, report); err != nil {
			return nil, wrapError(err)
		}
	case isLockTimeout(err): // on a system where only bbolt can lock
		return nil, f.lockedError()
	case fileops.IsSystemError(err):
		_ = f.lockAgain(info) // for a caller that will retry; the first error is the one to report
		return nil, wrapError(fmt.Errorf("open %s: %w", f.path(f.name), err))
	default:
		report(err)
		if err := f.lockAgain(info); err != nil { // bbolt has closed the file
			return nil, err
		}
	}

	if len(corruption) > 0 {
		if err := f.preserveCorruptFile(); err != nil && !isUnwritable(err) {
			return nil, wrapError(err)
		}
	}
	return corruption, nil
}

// preserveCorruptFile keeps the corrupt spool file for inspection, as a hard link named
// DamagedName. The spool file itself is replaced afterwards.
func (f *spoolFile) preserveCorruptFile() error {
	if isKept, _ := isFileAt(f.osFile, f.path(DamagedName)); isKept { // after an error, the next steps fail too
		return nil // Windows would not remove the link while the file is open
	}
	if err := os.Remove(f.path(DamagedName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.Link(f.path(f.name), f.path(DamagedName))
}

// readRecords passes all valid records to add. It reports and skips corrupt records, and stops at the
// first page that bbolt cannot read. It returns only errors that say nothing about the file. The file
// had sizeBytes when it was opened.
func (f *spoolFile) readRecords(sizeBytes int64, add func(record.Record), report func(error)) error {
	count := 0
	readAll := func(tx *bolt.Tx) error {
		if err := f.checkIntegrity(tx); fileops.IsSystemError(err) {
			return err
		} else if err != nil {
			report(err) // continue with the readable records
		}
		t := tx.Bucket(recordsBucket)
		if t == nil {
			if k, _ := tx.Cursor().First(); k != nil {
				return fmt.Errorf("file has unknown table %q", k)
			}
			return nil
		}

		var last []byte
		residentBytes := 0
		c := t.Cursor()
		for k, v := c.First(); k != nil; k, v = c.Next() {
			if bytes.Compare(k, last) <= 0 {
				return errors.New("record keys are out of order")
			}
			last = append(last[:0], k...)

			residentBytes += len(v) + recordOverheadBytes
			if residentBytes > chunkBytes {
				releaseMappedPages(f.db, sizeBytes) // a corrupt tx.Size could exceed the mapping
				residentBytes = 0
			}

			r, err := record.Decode(k, v)
			if err != nil {
				report(fmt.Errorf("record %x: %w", k, err))
				continue
			}
			add(r)
			count++
		}
		return nil
	}

	err := fileops.Guard(func() error { return f.db.View(readAll) })
	if err == nil || fileops.IsSystemError(err) {
		return err
	}
	report(fmt.Errorf("%w; stopped reading after %d records", err, count))
	return nil
}

// checkIntegrity verifies that the file is not truncated and that both meta pages are valid.
func (f *spoolFile) checkIntegrity(tx *bolt.Tx) error {
	info, err := f.osFile.Stat()
	if err != nil {
		return err
	}
	if info.Size() < tx.Size() {
		return fmt.Errorf("file is truncated: it ends at byte %d of %d", info.Size(), tx.Size())
	}
	for i := range int64(2) {
		if err := f.checkMetaPage(i * int64(tx.DB().Info().PageSize)); fileops.IsSystemError(err) {
			return err
		} else if err != nil {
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
func (f *spoolFile) checkMetaPage(at int64) error {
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
