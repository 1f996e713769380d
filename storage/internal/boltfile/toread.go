package boltfile

import (
	"errors"
	"fmt"
	"os"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
)

// OpenToRead opens a file read-only. It returns ErrLocked if a process has it open for writing.
func OpenToRead(path string) (*File, error) {
	// Reject a missing or empty file here, because bbolt would initialise it as a new database.
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() == 0 {
		return nil, errors.New("file is empty or not a regular file")
	}
	f := &File{Closed: make(chan struct{})}
	err = f.openBolt(path, os.OpenFile, bbolt.Options{ReadOnly: true})
	if errors.Is(err, berrors.ErrTimeout) {
		return nil, ErrLocked
	}
	if isNotBolt(err) {
		return nil, fmt.Errorf("%w: damaged, compressed, or a file of another kind", berrors.ErrInvalid)
	}
	return f, err
}

// isNotBolt reports whether bbolt found no database.
func isNotBolt(err error) bool {
	return errors.Is(err, berrors.ErrInvalid) || textmatch.IsTooSmallForBolt(err)
}

// View opens a file read-only and calls fn with a read transaction and the file handle, under
// fileops.Guard.
func View(path string, fn func(*bbolt.Tx, *os.File) error) error {
	f, err := OpenToRead(path)
	if err != nil {
		return err
	}
	err = f.Read(func(tx *bbolt.Tx) error {
		info, err := f.Disk.Stat()
		if err != nil {
			return err
		}
		if info.Size() < tx.Size() {
			return fmt.Errorf("file is truncated: it has %d bytes, want %d", info.Size(), tx.Size())
		}
		return fn(tx, f.Disk)
	})
	return errors.Join(err, f.Close())
}
