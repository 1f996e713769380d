//go:build unix

package listener

import (
	"math"
	"syscall"
)

// maxOpenFiles returns the limit on open files, or 0 if it is unknown.
func maxOpenFiles() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 0
	}
	return int(min(uint64(limit.Cur), math.MaxInt32)) //nolint:unconvert // signed on some systems
}
