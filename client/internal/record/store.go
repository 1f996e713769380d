package record

import (
	"errors"
	"sync/atomic"
)

// Store stores records durably. Its methods must not be called concurrently.
type Store interface {
	// Commit atomically writes and removes records, and returns once the change is durable. After
	// an error the content of the file is unknown, and only Rewrite and Close may be called.
	Commit(put []Record, remove [][]byte) error

	// Rewrite replaces the content of the store with the given records, by writing a new file.
	// swapped reports whether the new file has replaced the old one. After an error, the store is
	// unchanged if swapped is false, and its content is unknown otherwise.
	Rewrite(all []Record) (swapped bool, err error)

	// Close closes the store and releases its lock.
	Close() error
}

// Contents is the content of a store at the time it was opened.
type Contents struct {
	Records    []Record
	Corruption []error // one error for each unreadable part
}

// Opener opens the store in a directory.
type Opener func(dir string) (Store, Contents, error)

var opener atomic.Pointer[Opener]

// Register sets the Opener that Open uses. Package client/spool calls it in its init function.
func Register(open Opener) { opener.Store(&open) }

// ErrNoStore is returned by Open if the program does not import package client/spool.
var ErrNoStore = errors.New(`client: a spool is configured, but the program was built without spool support: ` +
	`add import _ "github.com/distributed-median-tracker/dmt/client/spool"`)

// Open opens the store in dir with the registered Opener, or returns ErrNoStore.
func Open(dir string) (Store, Contents, error) {
	open := opener.Load()
	if open == nil {
		return nil, Contents{}, ErrNoStore
	}
	return (*open)(dir)
}
