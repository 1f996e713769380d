package member

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/procmem"
)

const (
	// garbageBytes is the approximate limit on uncollected garbage. Go's default allows as much
	// garbage as live heap, which brings a server under full load close to a gigabyte.
	garbageBytes = 160 << 20

	// minGarbageBytes is the garbage that a small heap may have. With less, it is collected many times a
	// second; with more, an idle member holds more memory.
	minGarbageBytes = 48 << 20

	// These are the lowest and highest GOGC values used. The lowest limits the CPU cost of collection.
	minGCPercent, maxGCPercent = 25, 400
)

// BoundGarbage adapts GOGC to the live heap after each collection, until ctx ends.
// It does nothing if GOGC is set. A soft memory limit applies as well, and can only make collections earlier.
func BoundGarbage(ctx context.Context) {
	if os.Getenv("GOGC") != "" {
		return
	}
	current := 0 // not set yet
	for {
		collected := make(chan struct{})
		runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected)
		select {
		case <-ctx.Done():
			return
		case <-collected:
		case <-time.After(time.Second): // a cleanup may be late by a whole cycle
		}
		if percent := gcPercentForHeap(procmem.LiveHeapBytes()); percent != current {
			debug.SetGCPercent(percent)
			current = percent
		}
	}
}

// gcPercentForHeap returns the GOGC value for a live heap of the given size in bytes. It moves in
// steps, because each change briefly stops the world.
func gcPercentForHeap(live int64) int {
	if live <= garbageBytes {
		percent := int(min(maxGCPercent, minGarbageBytes*100/max(1, live)))
		return max(100, percent-percent%50)
	}
	percent := int(garbageBytes * 100 / live)
	return max(minGCPercent, percent-percent%5)
}
