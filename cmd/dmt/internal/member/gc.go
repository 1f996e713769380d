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

	// usualGCPercent applies between those two sizes. A lower value saves memory, and costs CPU time.
	usualGCPercent = 70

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
	live = max(1, live)
	least, most := minGarbageBytes*100/live, garbageBytes*100/live
	percent := int(min(max(least, usualGCPercent), most, maxGCPercent))

	step := 5
	if percent > 100 {
		step = 50
	}
	return max(minGCPercent, percent-percent%step)
}
