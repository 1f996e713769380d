package boltfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

const (
	// minCompactBytes is the smallest file that is worth compacting. More than half of the file
	// must also be free. bbolt reuses free pages, so a smaller gain would not justify the copy.
	minCompactBytes = 1 << 20

	// compactTxBytes is how many bytes one transaction of a compaction holds in memory.
	compactTxBytes = 16 << 20

	compactSuffix = ".compact"
)

// IsWorthCompacting reports whether a file is worth compacting when it is opened.
func (f *File) IsWorthCompacting() bool {
	size, free := f.SizeAndFree()
	return size >= minCompactBytes && free > size/2
}

// SizeAndFree returns the total size of the file's pages, and the size of the free ones.
func (f *File) SizeAndFree() (size, free int64) {
	reusable, pending := f.FreeBytes()
	// Use the size that a transaction sees; the file on disk may be longer.
	err := f.View(func(tx *bbolt.Tx) error {
		size = tx.Size()
		return nil
	})
	if err != nil {
		return 0, 0 // the file is being closed
	}
	return size, reusable + pending
}

// RemoveCompacted removes the temporary file of an interrupted compaction.
func RemoveCompacted(path string) error { return RemoveCopy(path + compactSuffix) }

// RemoveCopy removes a temporary file, if there is one. The name may be empty.
func RemoveCopy(temporary string) error {
	if err := os.Remove(temporary); temporary != "" && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Compact replaces f, which is the file at path, with a compacted copy; see Rewrite.
func (f *File) Compact(path string, open OpenFunc) (*File, error) {
	into, err := Rewrite(path, path+compactSuffix, open, func(into *File) error {
		// bbolt.Compact bypasses Begin, so check afterwards that it has copied the last commit.
		return errors.Join(bbolt.Compact(into.DB, f.DB, compactTxBytes), f.Read(func(*bbolt.Tx) error { return nil }))
	})
	if err != nil {
		return nil, fmt.Errorf("compact %s: %w", path, err)
	}
	return into, nil
}

// Rewrite lets fill write a new file under a temporary name, syncs it, renames it to path, and
// returns it open. The caller still has to close the old file. After an error the old file is still
// in place, unless the error is ErrUnknownFile.
func Rewrite(path, temporary string, open OpenFunc, fill func(into *File) error) (*File, error) {
	if fileops.PinsOpenFiles {
		return nil, fileops.ErrPinned
	}
	if err := RemoveCopy(temporary); err != nil {
		return nil, err
	}
	into, err := Open(temporary, open)
	if err != nil {
		return nil, err
	}
	into.NoSync = true // sync once, at the end
	err = fileops.Guard(func() error { return fill(into) })
	if err == nil {
		into.NoSync = fileops.SkipsSyncs
		err = fileops.SyncBolt(into)
	}
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		return nil, errors.Join(err, into.Close(), os.Remove(temporary))
	}
	if err := fileops.SyncDir(filepath.Dir(path)); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", ErrUnknownFile, err), into.Close())
	}
	return into, nil
}

// ErrUnknownFile means that the directory sync after a rename failed, so a restart could find
// either file.
var ErrUnknownFile = errors.New("the state file was replaced, but the replacement may not survive a crash")
