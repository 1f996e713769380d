// Package boltfile keeps one file of bbolt open: locked, counted, so that the last
// reader closes a file that another one has replaced, and checked before bbolt
// follows what its pages say. A panic of bbolt, or a fault in the mapped file, is an
// error below Guard. What the tables hold is the business of others.
package boltfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"strconv"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

const (
	// PageSize of the file: written only by bulk flushes, for which 16 KiB is
	// 1.4 times faster to read than 4 KiB; 64 KiB multiplies small commits.
	PageSize = 16 << 10

	// lockTimeout is how long Open waits for another process to let go.
	lockTimeout = 500 * time.Millisecond
)

// mmapSizes are how much address space is tried to be reserved, so that growing
// the file never has to wait for readers. It costs no memory.
var mmapSizes = []int64{1 << 40, 64 << 30, 8 << 30, 0}

// OpenFunc opens the file below bbolt. Tests put a failing disk there.
type OpenFunc func(name string, flag int, perm fs.FileMode) (*os.File, error)

// ErrLocked says that another process has the file open.
var ErrLocked = errors.New("storage: the file is in use by another process")

// File is one open file. Who has retired it leaves closing to its last reader; Close
// is for a file that nobody has acquired.
type File struct {
	*bbolt.DB
	// Disk is bbolt's own handle.
	Disk *os.File
	// Closed is closed when a retired file is, after CloseErr is set.
	Closed   chan struct{}
	CloseErr error

	mu      sync.Mutex // guards the two below
	readers int
	retired bool
}

// Open opens or creates a file and locks it.
func Open(path string, open OpenFunc) (f *File, err error) {
	err = fileops.OpenBolt(path, PageSize, func() error {
		f, err = openMapped(path, open)
		return err
	})
	return f, err
}

// openMapped opens the file with the largest mapping that the system grants.
func openMapped(path string, open OpenFunc) (*File, error) {
	f := &File{Closed: make(chan struct{})}
	var err error
	for _, size := range mmapSizes {
		if size > 0 && (strconv.IntSize < 64 || runtime.GOOS == "windows") { // there the file would grow to it
			continue
		}
		err = fileops.Guard(func() error {
			var err error
			f.DB, err = bbolt.Open(path, 0o600, &bbolt.Options{
				Timeout:         lockTimeout,
				PageSize:        PageSize,
				FreelistType:    bbolt.FreelistMapType,
				InitialMmapSize: int(size),
				OpenFile: func(name string, flag int, perm os.FileMode) (*os.File, error) {
					var err error
					f.Disk, err = open(name, flag, perm)
					return f.Disk, err
				},
			})
			return err
		})
		if !isMmapRefused(err) {
			break
		}
	}
	if f.DB == nil && f.Disk != nil {
		// After a panic bbolt has left the file open, and locked. After an error
		// it has not, and these fail for that reason.
		_ = unlock(f.Disk)
		_ = f.Disk.Close()
	}
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return nil, fmt.Errorf("%w: %s: stop that one, or choose another directory", ErrLocked, path)
	case err != nil:
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return f, f.Check()
}

// isMmapRefused tells the system's refusal of so much address space from the
// errors that less of it would not cure.
func isMmapRefused(err error) bool {
	var path *fs.PathError
	var number syscall.Errno
	return errors.As(err, &number) && !errors.As(err, &path)
}

// Check refuses a file that is shorter than its own count of pages, since reading
// behind its end would be a fault, and one that another process has replaced while
// this one waited for the lock. A file that is refused is closed.
func (f *File) Check() error {
	err := f.View(func(tx *bbolt.Tx) error {
		info, err := f.Disk.Stat()
		if err != nil {
			return err
		}
		if named, err := os.Stat(f.Path()); err != nil || !os.SameFile(info, named) {
			return errors.Join(fmt.Errorf("%w: %s was replaced", ErrLocked, f.Path()), err)
		}
		if info.Size() < tx.Size() {
			return fmt.Errorf("%s is cut off: %d bytes of %d", f.Path(), info.Size(), tx.Size())
		}
		return checkTables(tx, f.Disk)
	})
	if err != nil {
		return errors.Join(err, f.Close())
	}
	return nil
}

// Acquire keeps the file open until Release. It is false once retired.
func (f *File) Acquire() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.retired {
		return false
	}
	f.readers++
	return true
}

// Readers returns how many keep the file open.
func (f *File) Readers() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.readers
}

// Release ends what a successful Acquire began.
func (f *File) Release() {
	f.mu.Lock()
	f.readers--
	last := f.retired && f.readers == 0
	f.mu.Unlock()
	if last {
		go f.closeRetired() // its end is seen by whoever waits for Closed
	}
}

// Retire lets nobody in any more and closes the file once the last reader has
// left. Closed tells when.
func (f *File) Retire() {
	f.mu.Lock()
	idle := !f.retired && f.readers == 0
	f.retired = true
	f.mu.Unlock()
	if idle {
		f.closeRetired()
	}
}

func (f *File) closeRetired() {
	f.CloseErr = f.Close()
	close(f.Closed)
}
