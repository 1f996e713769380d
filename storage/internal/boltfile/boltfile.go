// Package boltfile manages an open bbolt file. It locks the file, counts references so that the
// last reader closes a replaced file, and validates pages before bbolt follows their offsets. Under
// fileops.Guard, a bbolt panic or a fault in the mapped file becomes an error. The package does not
// interpret the content of tables.
package boltfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/mergecache"
)

const (
	// PageSize is the page size of the file. The file is written in bulk, and 16 KiB pages read 1.4
	// times faster than 4 KiB pages. 64 KiB pages would inflate small commits.
	PageSize = 16 << 10

	// lockTimeout is how long Open waits for another process to release the file lock.
	lockTimeout = 500 * time.Millisecond
)

// mmapSizes lists the sizes of the memory mapping that Open tries, in order. With a large mapping,
// the file can grow without a remap, which would wait for all readers. The mapping reserves only
// address space, not memory.
var mmapSizes = []int64{1 << 40, 64 << 30, 8 << 30, 0}

// OpenFunc opens the underlying file for bbolt. Tests use it to inject disk failures.
type OpenFunc func(name string, flag int, perm fs.FileMode) (*os.File, error)

// ErrLocked means that another process has the file open.
var ErrLocked = errors.New("storage: the file is in use by another process")

// File is an open, reference-counted bbolt file. After Retire, its last reader closes it. Call
// Close directly only if it has no readers.
type File struct {
	*bbolt.DB
	// Disk is the operating system file that bbolt itself uses.
	Disk *os.File
	// Closed signals that the close requested by Retire has finished. CloseErr then holds its
	// result.
	Closed   chan struct{}
	CloseErr error
	// Merges belongs to the file, because transaction IDs mean nothing in a compacted or received one.
	Merges mergecache.Cache

	pageSize      int64                     // bbolt's Info has it too, but faults while the file is being mapped again
	reservedBytes int64                     // size of the first mapping
	commitBeganAt atomic.Pointer[time.Time] // of a running commit that may outgrow it
	committedTxID atomic.Int64              // lower bound on the ID of the last committed transaction

	mu                   sync.Mutex // guards the fields below
	readerCount          int
	closeAfterLastReader bool
	pins                 []*Pin // oldest first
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
		// Reserve nothing on 32-bit systems, or on Windows, where the file would grow to the mapped
		// size.
		if size > 0 && (strconv.IntSize < 64 || runtime.GOOS == "windows") {
			continue
		}
		err = f.openBolt(path, open, bbolt.Options{PageSize: PageSize, FreelistType: bbolt.FreelistMapType, InitialMmapSize: int(size)})
		if !isMmapDenied(err) {
			break
		}
	}
	if f.DB == nil && f.Disk != nil {
		// After a panic, bbolt leaves the file open and locked. After an ordinary error it is
		// already closed, so these calls fail harmlessly.
		_ = fileops.Unlock(f.Disk)
		_ = f.Disk.Close()
	}
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return nil, fmt.Errorf("%w: %s: stop that process, or choose another directory", ErrLocked, path)
	case isNotBolt(err), errors.Is(err, berrors.ErrChecksum), errors.Is(err, berrors.ErrVersionMismatch):
		return nil, fmt.Errorf("open %s: %w: %w", path, fileops.ErrPages, err)
	case err != nil:
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return f, f.Check()
}

// openBolt sets f.DB and f.Disk.
func (f *File) openBolt(path string, open OpenFunc, o bbolt.Options) error {
	if err := checkFileSize(path); err != nil {
		return err
	}

	f.reservedBytes = int64(o.InitialMmapSize)
	o.Timeout = lockTimeout
	o.MaxSize = maxFileBytes
	o.NoSync = fileops.SkipsSyncs
	o.OpenFile = func(name string, flag int, perm os.FileMode) (_ *os.File, err error) {
		f.Disk, err = open(name, flag, perm)
		return f.Disk, err
	}
	return fileops.Guard(func() (err error) {
		if f.DB, err = bbolt.Open(path, 0o600, &o); err == nil {
			f.pageSize = int64(f.Info().PageSize)
		}
		return explainAddressSpace(fileops.ExplainBoltOpen(path, err))
	})
}

// FreeBytes returns the size of the free pages that the next transaction can reuse, and of those that readers
// still need.
func (f *File) FreeBytes() (reusable, pending int64) {
	s := f.Stats()
	return int64(s.FreePageN) * f.pageSize, int64(s.PendingPageN) * f.pageSize
}

// isMmapDenied reports whether err may mean that the system denied the address space, so that a
// smaller mapping could succeed.
func isMmapDenied(err error) bool {
	var path *fs.PathError
	var number syscall.Errno
	return errors.As(err, &number) && !errors.As(err, &path)
}

// Check rejects a truncated file, because reading past its end would fault. It also rejects a file
// that another process replaced while this one waited for the lock. On error it closes the file.
func (f *File) Check() error {
	err := f.View(func(tx *bbolt.Tx) error {
		info, err := f.Disk.Stat()
		if err != nil {
			return err
		}
		if named, err := os.Stat(f.Path()); err != nil || !os.SameFile(info, named) {
			return errors.Join(fmt.Errorf("%w: %s was replaced while it was being opened", ErrLocked, f.Path()), err)
		}
		if info.Size() < tx.Size() {
			return fmt.Errorf("%w: %s is truncated: it has %d bytes, want %d", fileops.ErrPages, f.Path(), info.Size(), tx.Size())
		}
		f.committedTxID.Store(int64(tx.ID()))
		return checkTableList(tx, f.Disk)
	})
	if err != nil {
		return errors.Join(err, f.Close())
	}
	return nil
}

// Begin starts a transaction, unless it would lack a commit. bbolt silently returns to the previous
// commit if the newest meta page is damaged while the file is open.
func (f *File) Begin(writable bool) (*bbolt.Tx, error) {
	var oldest *Pin
	if writable {
		oldest = f.oldestPin() // the transaction begins by releasing the pages of all older readers
	}

	want := f.committedTxID.Load()
	tx, err := f.DB.Begin(writable)
	if err != nil {
		return nil, err
	}
	id := int64(tx.ID())
	if writable {
		want++
		tx.OnCommit(func() { f.committedTxID.Store(id) })
	}
	if oldest != nil {
		tx.OnCommit(func() { oldest.bytesOfOthers.Store(0) })
	}
	if id < want {
		return nil, errors.Join(fmt.Errorf("%w: the newest meta page is lost; %w", fileops.ErrPages, ErrAllocation), tx.Rollback())
	}
	return tx, nil
}

// Commit commits a transaction of a file that may have readers.
func (f *File) Commit(tx *bbolt.Tx) error {
	if tx.Size() > f.reservedBytes/2 {
		f.commitBeganAt.Store(new(time.Now()))
		defer f.commitBeganAt.Store(nil)
	}
	return explainAddressSpace(tx.Commit())
}

// RemapWait returns an upper bound on how long a running Commit has waited for all readers to end, which bbolt
// needs to enlarge its mapping. It is zero while the file is far smaller than the address space reserved for it.
func (f *File) RemapWait() time.Duration {
	if began := f.commitBeganAt.Load(); began != nil {
		return time.Since(*began)
	}
	return 0
}

// Read calls fn with a read transaction, under fileops.Guard.
func (f *File) Read(fn func(*bbolt.Tx) error) error {
	return fileops.Guard(func() error {
		tx, err := f.Begin(false)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }() // fails only if the transaction has already ended
		return fn(tx)
	})
}

// Acquire keeps the file open until Release. It returns false if the file is retired.
func (f *File) Acquire() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closeAfterLastReader {
		return false
	}
	f.readerCount++
	return true
}

// Readers returns the number of references held through Acquire.
func (f *File) Readers() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.readerCount
}

// Release drops a reference taken by Acquire.
func (f *File) Release() {
	f.mu.Lock()
	f.readerCount--
	last := f.closeAfterLastReader && f.readerCount == 0
	f.mu.Unlock()
	if last {
		go f.closeAndNotify() // callers can wait for the close on f.Closed
	}
}

// Retire makes further Acquire calls fail, and closes the file after the last Release. Wait on
// Closed for that.
func (f *File) Retire() {
	f.mu.Lock()
	idle := !f.closeAfterLastReader && f.readerCount == 0
	f.closeAfterLastReader = true
	f.mu.Unlock()
	if idle {
		f.closeAndNotify()
	}
}

// Close unlocks and closes the file. bbolt unlocks only writable files; see fileops.ReadOnlyBolt.
func (f *File) Close() error {
	if f.IsReadOnly() {
		_ = fileops.Unlock(f.Disk) // fails if the file is already closed
	}
	return f.DB.Close()
}

func (f *File) closeAndNotify() {
	f.CloseErr = f.Close()
	close(f.Closed)
}
