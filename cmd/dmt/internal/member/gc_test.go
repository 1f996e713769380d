package member

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
)

func TestBoundGarbage_YieldsOnlyToGOGC(t *testing.T) {
	const initialPercent = maxGCPercent + 1 // BoundGarbage never chooses it
	defer debug.SetGCPercent(debug.SetGCPercent(initialPercent))
	isAdapted := func() bool {
		sample := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(sample)
		return sample[0].Value.Uint64() != initialPercent
	}

	f := func(gogc, memoryLimit string, want bool) {
		t.Helper()
		t.Setenv("GOGC", gogc)
		t.Setenv("GOMEMLIMIT", memoryLimit)
		debug.SetGCPercent(initialPercent)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() {
			for ctx.Err() == nil && !isAdapted() {
				runtime.GC()
			}
			cancel()
		}()
		BoundGarbage(ctx)

		if got := isAdapted(); got != want {
			t.Errorf("with GOGC=%q and GOMEMLIMIT=%q, BoundGarbage adapts the percentage: %v, want %v", gogc, memoryLimit, got, want)
		}
	}
	f("", "", true)
	f("", "8GiB", true)
	f("200", "", false)
	f("off", "8GiB", false)
}

func TestGarbagePercent_ShrinksWithTheHeap(t *testing.T) {
	f := func(liveMiB int64, want int) {
		t.Helper()
		if got := gcPercentForHeap(liveMiB << 20); got != want {
			t.Errorf("%d MiB in use: GOGC %d, want %d", liveMiB, got, want)
		}
	}
	f(0, 400)
	f(20, 200)
	f(48, 100)
	f(64, 75)
	f(96, 70)
	f(200, 70)
	f(321, 45)
	f(640, 25)
	f(1<<20, 25)
}
