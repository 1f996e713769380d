package testenv

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"runtime/pprof"
	"time"
)

// Every test process that imports this package fails once it needs more than maxMemoryBytes. Otherwise the kernel
// would kill it, or another process, without a trace of the cause.

const (
	// maxMemoryBytes is far above the need of any test. With a larger value, two processes could exhaust a small machine.
	maxMemoryBytes = 4 << 30

	// memoryCheckInterval bounds the overshoot to the allocations of that time.
	memoryCheckInterval = 250 * time.Millisecond

	// printedProfileBytes holds about ten stacks. The log of a CI run outlives its files.
	printedProfileBytes = 16 << 10
)

var memoryCheck = limitMemory(maxMemoryBytes)

// IgnoreMemory ends the limit on memory, whose timer would disturb a deterministic runtime. Call it in TestMain.
func IgnoreMemory() { memoryCheck.Stop() }

// limitMemory starts the checks. It uses a timer, because a goroutine would count as a leak.
func limitMemory(maxBytes uint64) *time.Timer {
	var timer *time.Timer
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	usedBytes := func() uint64 {
		metrics.Read(samples)
		return samples[0].Value.Uint64() - samples[1].Value.Uint64()
	}

	timer = time.AfterFunc(time.Hour, func() {
		if usedBytes() > maxBytes {
			// The flags of a benchmark choose its size.
			if bench := flag.Lookup("test.bench"); bench != nil && bench.Value.String() != "" {
				return
			}

			// Garbage does not count, and the profile is only as recent as the last collection.
			debug.FreeOSMemory()
			if used := usedBytes(); used > maxBytes {
				exitWithHeapProfile(used, maxBytes)
			}
		}
		timer.Reset(memoryCheckInterval)
	})
	timer.Reset(memoryCheckInterval) // only now may the function read timer
	return timer
}

// exitWithHeapProfile prints the largest allocations, saves the whole profile, and fails the process.
func exitWithHeapProfile(usedBytes, maxBytes uint64) {
	var profile bytes.Buffer
	err := pprof.Lookup("heap").WriteTo(&profile, 1)
	fmt.Fprintf(os.Stderr, "%.*s\n\n", printedProfileBytes, &profile)

	path := fmt.Sprintf("%s/dmt-heap-%d.txt", os.TempDir(), os.Getpid())
	err = errors.Join(err, os.WriteFile(path, profile.Bytes(), 0o600))
	fmt.Fprintf(os.Stderr, "FAIL: the tests hold %d MiB, and may hold %d MiB; see go tool pprof %s\n", usedBytes>>20, maxBytes>>20, path)
	if err != nil {
		fmt.Fprintln(os.Stderr, "save the heap profile:", err)
	}
	os.Exit(1)
}
