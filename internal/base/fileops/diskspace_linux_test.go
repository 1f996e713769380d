package fileops

import (
	"syscall"
	"testing"
)

func TestDiskSpace_IgnoresTheTransferSize(t *testing.T) {
	virtiofs := syscall.Statfs_t{Bsize: 1 << 20, Frsize: 4096, Blocks: 1000, Bfree: 20, Bavail: 10}
	if free, total := spaceOf(&virtiofs); free != 10*4096 || total != 1000*4096 {
		t.Errorf("spaceOf(%+v) = %d, %d, want 10 and 1000 blocks of 4 KiB", virtiofs, free, total)
	}
}
