//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package fileops

import (
	"errors"
	"os"
	"syscall"
)

// TryLock takes the same exclusive lock as bbolt. It returns false if the file is already locked.
func TryLock(f *os.File) (bool, error) {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return false, nil
	}
	return err == nil, err
}

// Unlock releases the lock of a file. Closing is not enough if a leaked mapping or a forked child
// still refers to the file.
func Unlock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_UN) }
