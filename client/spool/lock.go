package spool

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// The lock of a spool is bbolt's lock on its file, which all releases respect. This file takes that
// lock without bbolt, so that it also covers an empty, corrupt or read-only file.

const (
	// lockTimeout is how long Load waits for the file lock. A restarted process may start before
	// its predecessor has fully exited.
	lockTimeout = 250 * time.Millisecond

	lockPollInterval = 50 * time.Millisecond
)

// openFile is os.OpenFile. Tests replace it to simulate a read-only disk.
var openFile = os.OpenFile

// openAndLock creates the spool file if necessary, opens it for writing and locks it. If the disk does not allow
// that, it fails with record.ErrUnwritable, but still locks a file that exists.
func (f *spoolFile) openAndLock() error {
	writeErr := fileops.MkdirAll(f.dir, 0o700)
	if writeErr == nil {
		writeErr = f.lockFile(os.O_RDWR | os.O_CREATE)
	}
	if writeErr == nil {
		return nil
	}

	if isUnwritable(writeErr) && f.osFile == nil {
		if err := f.lockFile(os.O_RDONLY); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return wrapError(err)
		}
	}
	return wrapError(writeErr)
}

// lockFile opens the spool file with the given flags, and locks it. If it cannot open the file, f keeps its lock.
func (f *spoolFile) lockFile(flags int) error {
	for waited := time.Duration(0); ; waited += lockPollInterval {
		name, err := f.findName()
		if err != nil {
			return err
		}
		if strings.HasPrefix(name, markedName) {
			flags &^= os.O_CREATE // its owner may just have renamed it
		}

		file, err := openFile(f.path(name), flags, 0o600)
		if err != nil {
			return err
		}
		_ = f.Close() // an earlier descriptor would block the lock, and nothing was written to it

		// Its owner may just have renamed or replaced it.
		isLocked, err := fileops.TryLock(file)
		if isLocked {
			name, err = f.findName()
			isLocked = err == nil
		}
		if isLocked {
			isLocked, err = isFileAt(file, f.path(name))
		}
		if isLocked {
			f.osFile, f.name = file, name
			return nil
		}

		_ = file.Close() // nothing was written
		if err != nil {
			return &fs.PathError{Op: "lock", Path: file.Name(), Err: err}
		}
		if waited >= lockTimeout {
			return f.lockedError()
		}
		time.Sleep(lockPollInterval)
	}
}

// findName returns the present name of the file to lock.
func (f *spoolFile) findName() (string, error) {
	if f.name == lockName {
		return lockName, nil
	}
	return findSpoolFile(f.dir)
}

// lockAgain regains the lock on the file that info describes. It fails if another client has replaced the file.
func (f *spoolFile) lockAgain(info fs.FileInfo) error {
	if err := f.openAndLock(); err != nil {
		return err
	}

	now, err := f.osFile.Stat()
	if err != nil {
		return wrapError(err)
	}
	if !os.SameFile(info, now) {
		return f.lockedError()
	}
	return nil
}

// isFileAt reports whether path refers to the open file.
func isFileAt(file *os.File, path string) (bool, error) {
	a, fileErr := file.Stat()
	b, pathErr := os.Stat(path)
	if errors.Is(pathErr, fs.ErrNotExist) {
		return false, nil
	}
	return os.SameFile(a, b), cmp.Or(fileErr, pathErr)
}

func (f *spoolFile) lockedError() error { return fmt.Errorf("%s: %w", f.path(FileName), ErrLocked) }

// isLockTimeout reports whether an error of bolt.Open means that another client holds the file
// lock.
func isLockTimeout(err error) bool { return errors.Is(err, bolterrors.ErrTimeout) }
