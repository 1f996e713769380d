//go:build !linux

package bench

import (
	"errors"
	"time"
)

// processCPU returns errors.ErrUnsupported, because CPU time is measured only on Linux.
func processCPU(int) (time.Duration, error) { return 0, errors.ErrUnsupported }

// deviceWrittenBytes returns 0, because disk writes are measured only on Linux.
func deviceWrittenBytes(string) uint64 { return 0 }
