//go:build unix && !linux

package fileops

import "syscall"

// blockBytes returns the unit of the block counts in st. On macOS and FreeBSD that is Bsize, and the best
// size of a transfer is Iosize.
func blockBytes(st *syscall.Statfs_t) int64 { return int64(st.Bsize) }
