//go:build !linux

package bench

import (
	"errors"
	"time"
)

// processCPU is known on Linux only.
func processCPU(int) (time.Duration, error) { return 0, errors.ErrUnsupported }

// deviceWritten is known on Linux only.
func deviceWritten(string) uint64 { return 0 }
