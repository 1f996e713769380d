//go:build unix

package testenv

import (
	"syscall"
	"time"
)

// CPUTime returns the CPU time that the process has used.
func CPUTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		panic(err) // only invalid arguments fail
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
