package boltfile

import (
	"bytes"
	"os"
	"strconv"
	"syscall"

	"go.etcd.io/bbolt"
)

// maxMappedBytes is how many bytes of the file may stay resident between flushes. Rollups read
// every row once, and those pages would count as memory of this process until the kernel reclaims
// them.
const maxMappedBytes = 64 << 20

// ReleaseMapped drops the file's pages from the resident set if that exceeds maxMappedBytes. They
// stay in the page cache and are faulted in again on access.
func (f *File) ReleaseMapped() error { return f.View(ReleaseMappedIn) }

// ReleaseMappedIn is File.ReleaseMapped for a long reader, which continues to use its transaction.
func ReleaseMappedIn(tx *bbolt.Tx) error {
	if mapped, ok := mappedBytes(); !ok || mapped < maxMappedBytes {
		return nil
	}
	return adviseDontNeed(tx)
}

// adviseDontNeed needs an open transaction, which prevents bbolt from remapping the file.
func adviseDontNeed(tx *bbolt.Tx) error {
	info := tx.DB().Info()
	if info.Data == 0 || tx.Size() <= 0 {
		return nil
	}

	if _, _, errno := syscall.Syscall(syscall.SYS_MADVISE, info.Data, uintptr(tx.Size()), syscall.MADV_DONTNEED); errno != 0 {
		return os.NewSyscallError("madvise", errno)
	}
	return nil
}

// mappedBytes returns the size of the process's resident file-backed pages.
func mappedBytes() (int64, bool) {
	b, err := os.ReadFile("/proc/self/statm")
	fields := bytes.Fields(b)
	if err != nil || len(fields) < 3 {
		return 0, false
	}
	pages, err := strconv.ParseInt(string(fields[2]), 10, 64)
	return pages * int64(os.Getpagesize()), err == nil
}
