package fileops

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// Datasync makes the data of f durable. Unlike f.Sync, it does not wait for the
// timestamps to be written.
func Datasync(f *os.File) error {
	for {
		err := unix.Fdatasync(int(f.Fd()))
		if err == nil {
			return nil
		}
		if !errors.Is(err, unix.EINTR) {
			return &os.PathError{Op: "fdatasync", Path: f.Name(), Err: err}
		}
	}
}
