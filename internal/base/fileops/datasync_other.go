//go:build !linux

package fileops

import "os"

// Datasync makes the data of f durable.
func Datasync(f *os.File) error { return f.Sync() }
