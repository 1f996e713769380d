package spool

import (
	"syscall"

	bolt "go.etcd.io/bbolt"
)

// releaseMappedPages takes the pages of the file out of the resident memory of the process. The client has its own
// copy of each record, and rarely needs a page again. The kernel then maps it again, so slices of it stay valid.
//
// The caller has a transaction open. sizeBytes must not exceed the mapping, or other memory would be erased.
func releaseMappedPages(db *bolt.DB, sizeBytes int64) {
	_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, db.Info().Data, uintptr(sizeBytes), syscall.MADV_DONTNEED) // only a hint
}
