package fileops

import (
	"errors"
	"os"
	"syscall"
)

// Datasync makes the data of f durable. Unlike f.Sync, it does not wait for the
// timestamps to be written.
func Datasync(f *os.File) error {
	for {
		err := syscall.Fdatasync(int(f.Fd()))
		if err == nil {
			return nil
		}
		if !errors.Is(err, syscall.EINTR) {
			return &os.PathError{Op: "fdatasync", Path: f.Name(), Err: err}
		}
	}
}
