package promql

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// limitDataSegment leaves the process some room beyond its present data segment, until the test ends.
func limitDataSegment(t *testing.T, roomMiB uint64) {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Skip(err)
	}
	_, rest, _ := strings.Cut(string(status), "VmData:")
	var usedKiB uint64
	var usual syscall.Rlimit
	if _, err := fmt.Sscan(rest, &usedKiB); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Getrlimit(syscall.RLIMIT_DATA, &usual); err != nil {
		t.Fatal(err)
	}

	if err := syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: usedKiB<<10 + roomMiB<<20, Max: usual.Max}); err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() {
		if err := syscall.Setrlimit(syscall.RLIMIT_DATA, &usual); err != nil {
			t.Error(err)
		}
	})

	var now syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_DATA, &now); err != nil || now == usual {
		t.Skip("the limit on the data segment has no effect, as under QEMU")
	}
}

func TestDeclareParsing_CompilesAHugePatternOnlyWithRoomInTheDataSegment(t *testing.T) {
	f := func(length int, want error) {
		t.Helper()
		selector := fmt.Sprintf(`x{a=~"%s"}`, strings.Repeat("h.st|", length/5))
		if err := DeclareParsing(evaluationWithin(t, 0).ctx, selector); !errors.Is(err, want) {
			t.Errorf("DeclareParsing(a pattern of %d characters) = %v, want %v", length, err, want)
		}
	}

	// Earlier tests may have left free ranges in the heap, which would count as room.
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	var filling [][]byte
	for range stats.HeapIdle >> 20 {
		filling = append(filling, bytes.Repeat([]byte{1}, 1<<20))
	}

	limitDataSegment(t, 200)
	f(500_000, nil)
	f(2_000_000, querymem.ErrExhausted)
	runtime.KeepAlive(filling)
}
