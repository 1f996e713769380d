//go:build !unix

package testenv

import "time"

var processStart = time.Now()

// CPUTime returns the wall time since the start of the process, in place of its CPU time.
func CPUTime() time.Duration { return time.Since(processStart) }
