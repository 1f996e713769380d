package fileops

import (
	"syscall"
	"testing"
)

func TestIsSystemError_ExcludesUnreadableSectors(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.EBADMSG, syscall.EUCLEAN, syscall.ENODATA, syscall.EILSEQ} {
		if IsSystemError(errno) {
			t.Errorf("IsSystemError(%v) = true, want false", errno)
		}
	}
}
