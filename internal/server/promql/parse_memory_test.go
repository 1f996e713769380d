package promql

import (
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func liveHeapBytes() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // a sync.Pool keeps its contents for one more collection
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestRegexpBytes_IsCloseToTheHeap(t *testing.T) {
	testenv.Long(t)
	var optional strings.Builder
	for r := rune(0x4e00); r < 0x4e00+800; r += 2 {
		optional.WriteString(string(r) + "?")
	}

	for _, pattern := range []string{
		`[a-z]{100}x`, `([a-z]{100}x){9}.*[0-9]{999}`, `x{1,1000}y`, `\pL{900}`, `(\pL\pN){1000}`, `\pL{1,300}`,
		strings.Repeat(`\pL`, 100), optional.String(),
	} {
		// Enough copies outweigh the rest of the process.
		estimate := RegexpBytes(pattern)
		compiled := make([]*regexp.Regexp, 1+(8<<20)/estimate)
		before := liveHeapBytes()
		for i := range compiled {
			compiled[i] = regexp.MustCompile("^(?s:" + pattern + ")$") // as Prometheus does
		}
		actual := (liveHeapBytes() - before) / len(compiled)
		runtime.KeepAlive(compiled)

		if actual > estimate+estimate/4 || estimate > 3*actual {
			t.Errorf("RegexpBytes(%.40s) = %d, but it takes %d bytes", pattern, estimate, actual)
		}
	}
}
