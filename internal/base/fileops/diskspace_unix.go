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
	return spaceOf(&st)
}

func spaceOf(st *syscall.Statfs_t) (free, total int64) {
	// On FreeBSD, the available blocks are negative while root uses its reserve. That is full, not unknown.
	available := max(0, int64(st.Bavail))
	return available * blockBytes(st), int64(st.Blocks) * blockBytes(st)
}
