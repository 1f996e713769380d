//go:build !linux

package querymem

import "math"

// readFreeDataBytes reports no limit, because only Linux counts Go's heap as part of the data segment.
func readFreeDataBytes() int64 { return math.MaxInt64 }

func measureIdleHeapBytes(int64) int64 { return 0 }
