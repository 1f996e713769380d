package storage

import (
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

var (
	// ErrClosed is returned by every method after Close.
	ErrClosed = errors.New("storage: closed")

	// ErrLocked is returned by Open when another process has the file open.
	ErrLocked = boltfile.ErrLocked

	// ErrFailed is returned by every method after the first write or sync that
	// failed. The process has to stop: what the disk holds is not known.
	ErrFailed = errors.New("storage: stopped after a failed write")

	// ErrNotInitialised is returned while no KindInit was applied.
	ErrNotInitialised = errors.New("storage: not initialised: not a member of a cluster yet")

	// ErrCluster is returned by Replace for a file of another cluster.
	ErrCluster = errors.New("storage: the file belongs to another cluster")

	// ErrForgotten is returned by CoveredBy for a file that lacks batches which are
	// counted here.
	ErrForgotten = errors.New("storage: the file lacks batches that are counted here")

	// ErrReadOnly is returned for what would change a file that was opened to be read.
	ErrReadOnly = errors.New("storage: opened to be read only")

	// ErrSlow is returned by a stream that was cut because its reader is too slow.
	ErrSlow = errors.New("storage: stream cut: its reader is too slow")

	// ErrSlowReader is returned by an answer that was cut because its reader is slow.
	ErrSlowReader = errors.New("storage: answer cut: its reader let it wait for too long")
)

// DamagedError says that stored bytes are not what was written. What was asked
// for cannot be answered; nothing was guessed.
type DamagedError struct {
	// Table names the table, "nodes/10s" for example.
	Table string
	// Key names the record in words: metric, node and bucket where it has them.
	Key string
	Err error
}

// Error returns the table, the key and the cause.
func (e *DamagedError) Error() string {
	return fmt.Sprintf("storage: damaged record in %s: %s: %v", e.Table, e.Key, e.Err)
}

// Unwrap returns the cause.
func (e *DamagedError) Unwrap() error { return e.Err }

// newDamagedError returns the error for a record of a table.
func newDamagedError(table, key string, err error) *DamagedError {
	return &DamagedError{table, key, err}
}
