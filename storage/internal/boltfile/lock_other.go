//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package boltfile

import "os"

// Lock does nothing on these systems, where an open file cannot be moved anyway.
func Lock(*os.File) error { return nil }

// unlock does nothing on these systems, where closing the handle releases the lock.
func unlock(*os.File) error { return nil }
