//go:build unix

package fileops

import "syscall"

// DiskSpace returns the bytes available to this process on the volume of path, and the
// size of that volume. Both are -1 if they are unknown.
func DiskSpace(path string) (free, total int64) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		return -1, -1
	}
	block := int64(st.Bsize) //nolint:unconvert // types differ by system
	return int64(st.Bavail) * block, int64(st.Blocks) * block
}
