package fileops

import (
	"errors"
	"math"
	"os"

	"golang.org/x/sys/windows"
)

// lockedByte returns the offset of the byte that bbolt locks. Locks on Windows block reads and writes, so
// it lies beyond the end of every file.
func lockedByte() *windows.Overlapped {
	return &windows.Overlapped{Offset: math.MaxUint32, OffsetHigh: math.MaxUint32}
}

// TryLock takes the same exclusive lock as bbolt. It returns false if the file is already locked.
func TryLock(f *os.File) (bool, error) {
	err := windows.LockFileEx(windows.Handle(f.Fd()), windows.LOCKFILE_EXCLUSIVE_LOCK|windows.LOCKFILE_FAIL_IMMEDIATELY, 0, 1, 0, lockedByte())
	if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
		return false, nil
	}
	return err == nil, err
}

// Unlock releases the lock of a file. After a mere close, Windows may take its time.
func Unlock(f *os.File) error {
	return windows.UnlockFileEx(windows.Handle(f.Fd()), 0, 1, 0, lockedByte())
}
