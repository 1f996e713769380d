//go:build !linux

package bench

import (
	"errors"
	"time"
)

// processCPU is implemented only on Linux.
func processCPU(int) (time.Duration, error) { return 0, errors.ErrUnsupported }

// deviceWrittenBytes is implemented only on Linux.
func deviceWrittenBytes(string) uint64 { return 0 }
