// Package procmem measures the memory of this process. Its functions are safe for concurrent use.
package procmem

import (
	"runtime/metrics"
	"sync/atomic"
)

var limitBytes atomic.Int64

// SetLimit states how much memory the Go runtime may use. Unlike the runtime's soft limit, it also reflects
// the size of the machine. It holds for the whole process, so a library must not call it.
func SetLimit(bytes int64) { limitBytes.Store(bytes) }

// LiveHeapBytes returns the size of the objects that survived the last garbage collection.
func LiveHeapBytes() int64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}

// SpareBytes returns the room between the live heap and the limit. It is 0 if no limit was set.
func SpareBytes() int64 { return max(0, limitBytes.Load()-LiveHeapBytes()) }
