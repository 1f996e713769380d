package testenv

import (
	"fmt"
	"os"
	"strings"
)

// BytesWritten returns the bytes that the process has written to files and sockets, or 0 if the system does not report it.
func BytesWritten() (n int64) {
	stats, err := os.ReadFile("/proc/self/io")
	if err != nil {
		return 0
	}
	_, after, _ := strings.Cut(string(stats), "wchar: ")
	_, _ = fmt.Sscan(after, &n)
	return n
}
