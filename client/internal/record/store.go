package record

import (
	"errors"
	"iter"
	"sync/atomic"
)

// Store stores records durably. Its methods must not be called concurrently.
//
// Commit and Rewrite report whether they may have changed the stored records. If one fails
// and has not, a restart finds the same records as before the call.
type Store interface {
	// Load locks the store and passes its records to add, beginning with its Mark if it has one. It returns one error
	// for each unreadable part. If it fails with ErrUnwritable, it may be called again.
	Load(add func(Record)) (corruption []error, err error)

	// Commit atomically writes and removes records, and returns once the change is durable. It may
	// only follow a successful Rewrite or Commit.
	Commit(put iter.Seq[Record], remove [][]byte) (changed bool, err error)

	// Rewrite atomically replaces all records and removes the Mark, by writing a new file.
	Rewrite(all iter.Seq[Record]) (changed bool, err error)

	// Sync makes the loaded records durable. Their writer may have been killed before it could do so.
	Sync() error

	// Mark atomically and durably sets the store's only Mark. It needs no free space. After an error, a restart finds
	// either m or the previous one.
	Mark(m *Mark) error

	// Clear durably removes all records and frees their space. It needs no free space, and keeps the lock.
	Clear() error

	// Close closes the store and releases its lock.
	Close() error
}

// ErrUnwritable is wrapped by the errors of Load and Rewrite that are due to a full or read-only disk.
var ErrUnwritable = errors.New("the disk is full or read-only")

// Factory returns the store of a directory, without using the disk.
type Factory func(dir string) Store

var factory atomic.Pointer[Factory]

// Register sets the Factory that NewStore uses. Package client/spool calls it in its init function.
func Register(f Factory) { factory.Store(&f) }

// ErrNoStore is returned by NewStore if the program does not import package client/spool.
var ErrNoStore = errors.New(`client: a spool is configured, but the program was built without spool support: ` +
	`add import _ "github.com/distributed-median-tracker/dmt/client/spool"`)

// NewStore returns the store of dir from the registered Factory, or ErrNoStore.
func NewStore(dir string) (Store, error) {
	f := factory.Load()
	if f == nil {
		return nil, ErrNoStore
	}
	return (*f)(dir), nil
}
