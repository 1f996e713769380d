//go:build !linux

package boltfile

// ReleaseMapped does nothing outside Linux; other systems trim a process's mapped pages themselves.
func (f *File) ReleaseMapped() error { return nil }
