//go:build !linux

package spool

import bolt "go.etcd.io/bbolt"

// releaseMappedPages does nothing on these systems.
func releaseMappedPages(*bolt.DB, int64) {}
