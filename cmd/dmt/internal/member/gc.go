package member

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// garbageBytes is the approximate limit on uncollected garbage. Go's default allows as much
	// garbage as live heap, which brings a server under full load close to a gigabyte. For smaller
	// heaps the default applies.
	garbageBytes = 160 << 20

	// minGCPercent is the lowest GOGC value used. It limits the CPU cost of collection.
	minGCPercent = 25

	heapCheckInterval = time.Second
)

// BoundGarbage lowers GOGC as the live heap grows, until ctx ends. It does nothing if GOGC or
// GOMEMLIMIT is set.
func BoundGarbage(ctx context.Context) {
	if os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	tick := time.NewTicker(heapCheckInterval)
	defer tick.Stop()
	current := 100
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		metrics.Read(sample)
		if sample[0].Value.Kind() != metrics.KindUint64 {
			return // this Go version does not export the metric
		}
		if percent := gcPercentForHeap(sample[0].Value.Uint64()); percent != current {
			debug.SetGCPercent(percent)
			current = percent
		}
	}
}

// gcPercentForHeap returns the GOGC value for a live heap of the given size in bytes. It moves in
// steps of five, because each change briefly stops the world.
func gcPercentForHeap(live uint64) int {
	if live <= garbageBytes {
		return 100
	}
	percent := int(garbageBytes * 100 / live)
	return max(minGCPercent, percent-percent%5)
}
