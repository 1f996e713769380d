package fileops

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// initialPages is the number of pages that bbolt writes to a new file.
const initialPages = 4

// OpenBolt runs a callback that opens or creates the bbolt file at path, and cleans up if the disk
// is full.
//
// If the disk fills while bbolt initialises a file, bbolt leaves a partial file that it cannot open
// again. OpenBolt truncates that file to zero bytes, so that a later attempt can succeed.
func OpenBolt(path string, pageSize int64, open func() error) error {
	wasEmpty := Size(path) == 0
	err := open()
	if failed, ok := errors.AsType[*fs.PathError](err); ok && failed.Op == "write" && wasEmpty {
		if size := Size(path); size > 0 && size < initialPages*pageSize {
			return errors.Join(err, os.Truncate(path, 0))
		}
	}
	return err
}

// ReadOnlyBolt unlocks a read-only bbolt file when it is closed. bbolt only closes the descriptor, so a
// child process that was forked meanwhile would keep the lock until it calls exec.
type ReadOnlyBolt struct{ file *os.File }

// OpenFile is the value for bbolt.Options.OpenFile. It returns ErrPages for an empty file. bbolt would try to
// initialise that, and the failed write would pass for a system error.
func (r *ReadOnlyBolt) OpenFile(name string, flag int, perm os.FileMode) (_ *os.File, err error) {
	if info, err := os.Stat(name); err == nil && info.Size() == 0 {
		return nil, fmt.Errorf("%w: %s is empty", ErrPages, name)
	}

	r.file, err = os.OpenFile(name, flag, perm)
	return r.file, err
}

// Close unlocks the file, and closes the database that opened it.
func (r *ReadOnlyBolt) Close(db io.Closer) error { return errors.Join(Unlock(r.file), db.Close()) }
