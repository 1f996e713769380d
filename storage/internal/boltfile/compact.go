package boltfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

const (
	// A file of at least minCompactBytes of which more than half holds nothing is
	// compacted when it is opened. Free pages are used again, so that less than
	// half is not worth the copy.
	minCompactBytes = 1 << 20

	// compactTxBytes is how many bytes a transaction of the copy holds in memory.
	compactTxBytes = 16 << 20

	compactSuffix = ".compact"
)

// Wasteful reports whether a file is worth compacting when it is opened.
func (f *File) Wasteful() bool {
	size, free := f.SizeAndFree()
	return size >= minCompactBytes && free > size/2
}

// SizeAndFree returns the size of the file's pages and how much of them holds nothing.
func (f *File) SizeAndFree() (size, free int64) {
	s := f.Stats()
	// The size of the pages is that of a transaction; the file may be longer.
	err := f.View(func(tx *bbolt.Tx) error {
		size = tx.Size()
		return nil
	})
	if err != nil {
		return 0, 0 // it is going away
	}
	return size, int64(s.FreePageN+s.PendingPageN) * int64(f.Info().PageSize)
}

// RemoveCompacted removes what a crash in the middle of compacting left behind.
func RemoveCompacted(path string) error { return RemoveCopy(path + compactSuffix) }

// RemoveCopy removes the temporary file of a Rewrite, if there is one.
func RemoveCopy(temporary string) error {
	if err := os.Remove(temporary); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Compacted is Rewrite with a copy of f, which is the file at path.
func (f *File) Compacted(path string, open OpenFunc) (*File, error) {
	into, err := Rewrite(path, path+compactSuffix, open, func(into *File) error { return bbolt.Compact(into.DB, f.DB, compactTxBytes) })
	if err != nil {
		return nil, fmt.Errorf("compact %s: %w", path, err)
	}
	return into, nil
}

// Rewrite lets fill write a new file under a temporary name, syncs it, renames it to path, and
// returns it open. The old file stays open and is the caller's to close. An error leaves
// it in place, unless it is an ErrUnknownFile.
func Rewrite(path, temporary string, open OpenFunc, fill func(into *File) error) (*File, error) {
	if err := RemoveCopy(temporary); err != nil {
		return nil, err
	}
	into, err := Open(temporary, open)
	if err != nil {
		return nil, err
	}
	into.NoSync = true // until all is written
	err = fileops.Guard(func() error { return fill(into) })
	if err == nil {
		into.NoSync = false
		err = into.Sync()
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

// ErrUnknownFile says that which of two files a restart would find is not known.
var ErrUnknownFile = errors.New("a rename may not last")
