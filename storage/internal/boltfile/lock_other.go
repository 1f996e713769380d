//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package boltfile

import "os"

// Lock does nothing on these systems. Holding the file open already prevents it from being moved.
func Lock(*os.File) error { return nil }

// unlock does nothing on these systems, where closing the handle releases the lock.
func unlock(*os.File) error { return nil }
