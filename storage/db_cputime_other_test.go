//go:build !unix

package storage

import "time"

var started = time.Now()

// cpuTime approximates CPU time by wall time, which is accurate on an idle machine.
func cpuTime() time.Duration { return time.Since(started) }
