package marks

import (
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestTable_CountsStreamsByName(t *testing.T) {
	const hourMs = 3_600_000
	x := NewTable()
	add := func(key byte, name string, atMs int64) {
		x.set(Key{key}, []byte("checkpoint"), atMs, 0)
		x.NameStream(Key{key}, name)
	}
	add(1, "idle", hourMs)
	add(2, "idle", hourMs)
	add(2, "idle", hourMs)
	add(3, "live", 3*hourMs)
	x.NameStream(Key{4}, "live") // has no checkpoint

	if got := x.Largest(new(sync.Mutex), 3*hourMs); got.Name != "live" || got.NameSize != 1 {
		t.Errorf("Largest = %+v, want the one live stream", got)
	}

	// The new stream takes the position of the removed one.
	x.set(Key{1}, nil, 0, 0)
	x.set(Key{5}, []byte("checkpoint"), hourMs, 0)
	if got := x.Sizes("idle", 0).Name; got != 1 || !x.HasUnnamedStreams() || !x.IsUnnamedStream(Key{5}) {
		t.Errorf("%d streams of idle, HasUnnamedStreams = %t, want 1 and an unnamed stream", got, x.HasUnnamedStreams())
	}
}

func TestTable_BoundsTheNamesOfStreams(t *testing.T) {
	testenv.Long(t)
	const streams = maxNameGroups // each name also brings a prefix
	x := NewTable()
	add := func(i int, name string) {
		x.set(keyOf(i+1), []byte("checkpoint"), 1, 0)
		x.NameStream(keyOf(i+1), name)
	}
	for i := range streams {
		add(i, fmt.Sprintf("ads_%d_seconds", i))
	}
	add(streams, "pay_seconds")

	last := x.Sizes(fmt.Sprintf("ads_%d_seconds", streams-1), 0)
	if last.Name != 0 || last.Prefixes[0] != streams || x.HasUnnamedStreams() {
		t.Errorf("the last name has the sizes %v, want it to count only for its prefix of %d streams", last, streams)
	}

	var got share.Largest
	allocations := testing.AllocsPerRun(1, func() { got = x.Largest(new(sync.Mutex), 1) })
	want := share.Largest{Prefix: "ads_", PrefixSize: streams, Names: streams, Name: "ads_0_seconds", NameSize: 1}
	if got != want || allocations > 1000 {
		t.Errorf("Largest = %+v with %v allocations, want %+v and none for each name", got, allocations, want)
	}

	for i := range streams + 1 {
		x.set(keyOf(i+1), nil, 0, 0)
	}
	add(0, "pay_seconds")
	if got := x.Sizes("pay_seconds", 0).Name; got != 1 {
		t.Errorf("pay_seconds has %d streams after the others are gone, want 1", got)
	}
}

// BenchmarkTable_Names measures the names of 2 million streams: their memory, and the search for the alarm.
func BenchmarkTable_Names(b *testing.B) {
	const streams = 2_000_000
	heapBytes := func() float64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}

	for _, names := range []int{1000, 250_000, streams} {
		b.Run(fmt.Sprint(names), func(b *testing.B) {
			x := NewTable()
			for i := range streams {
				x.set(keyOf(i+1), []byte("checkpoint"), 1, 0)
			}

			before := heapBytes()
			for i := range streams {
				x.NameStream(keyOf(i+1), fmt.Sprintf("ads_user_%d_request_seconds", i%names))
			}
			added := heapBytes() - before

			for b.Loop() {
				x.Largest(new(sync.Mutex), 1)
			}
			b.ReportMetric(before/(1<<20), "MiB-of-marks")
			b.ReportMetric(added/(1<<20), "MiB-of-names")
		})
	}
}
