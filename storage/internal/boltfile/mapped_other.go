//go:build !linux

package boltfile

import "go.etcd.io/bbolt"

// ReleaseMapped does nothing outside Linux; other systems trim a process's mapped pages themselves.
func (f *File) ReleaseMapped() error { return nil }

// ReleaseMappedIn does nothing either.
func ReleaseMappedIn(*bbolt.Tx) error { return nil }
