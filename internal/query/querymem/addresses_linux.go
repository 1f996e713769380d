package querymem

import (
	"fmt"
	"math"
	"os"
	"syscall"
)

// readFreeDataBytes returns how much the process may still map under its limit on the data segment. It returns
// math.MaxInt64 if there is no limit, or if it is unknown.
func readFreeDataBytes() int64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_DATA, &limit) != nil || limit.Cur > math.MaxInt64 {
		return math.MaxInt64
	}

	// The sixth number is the pages of data and stack. Without /proc, the text is empty and the scan fails.
	text, _ := os.ReadFile("/proc/self/statm")
	var other, dataPages int64
	if _, err := fmt.Sscan(string(text), &other, &other, &other, &other, &other, &dataPages); err != nil {
		return math.MaxInt64
	}
	return int64(limit.Cur) - dataPages*int64(os.Getpagesize())
}
