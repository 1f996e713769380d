package fileops

import "syscall"

// blockBytes returns the unit of the block counts in st. On Linux, Bsize is the best size of a transfer,
// which on virtiofs is 256 times that unit.
func blockBytes(st *syscall.Statfs_t) int64 {
	return int64(st.Frsize) //nolint:unconvert // types differ by architecture
}
