//go:build unix

package bench

import (
	"io/fs"
	"syscall"
)

// allocatedBytes returns the disk space that a file occupies. That can be less than its size,
// because a database grows its file in large steps, and the file system allocates blocks only when
// they are written.
func allocatedBytes(info fs.FileInfo) int64 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st.Blocks * 512
	}
	return info.Size()
}
