//go:build !linux

package fileops

import "os"

func datasync(f *os.File) error { return f.Sync() }
