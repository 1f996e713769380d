//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly || windows)

package fileops

import "os"

// TryLock does nothing on these systems.
func TryLock(*os.File) (bool, error) { return true, nil }

// Unlock does nothing on these systems, where closing the handle releases the lock.
func Unlock(*os.File) error { return nil }
