package marks

import (
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"time"
)

const dayMs = int64(24 * time.Hour / time.Millisecond)

// tableOfStreams returns a table of n streams, of which 85 % are idle at dayMs. The last points of
// those are 1 ms apart from time 1 on, in random order.
func tableOfStreams(n int) *Table {
	table := NewTable()
	for i, rank := range rand.New(rand.NewPCG(1, 2)).Perm(n) {
		lastMs := int64(rank) + 1
		if rank >= n*85/100 {
			lastMs = dayMs
		}
		table.set(keyOf(i), checkpoint(uint64(i/100+1), 1, lastMs), lastMs, 0)
	}
	return table
}

func TestEndedStreams_ReturnsTheOldest(t *testing.T) {
	table := tableOfStreams(20_000)
	for _, limit := range []int{0, 1, 2, 777, 17_000, math.MaxInt} {
		list := table.EndedStreams(new(sync.Mutex), dayMs, limit)
		if want := min(limit, 17_000); len(list) != want {
			t.Errorf("limit %d gives %d streams, want %d", limit, len(list), want)
		}
		for i, s := range list {
			if hash, _ := table.Find(s.Key, 0); s.LastMs != int64(i)+1 || s.Hash != hash {
				t.Fatalf("limit %d: stream %d = %+v, want time %d and hash %d", limit, i, s, i+1, hash)
			}
		}
	}
}

func TestEndedStreams_BoundsMemoryAndLocking(t *testing.T) {
	table, lock := tableOfStreams(100_000), new(timedLock)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	table.EndedStreams(lock, dayMs, 100)
	runtime.ReadMemStats(&after)
	if size := after.TotalAlloc - before.TotalAlloc; size > 2<<20 || lock.count < 20 {
		t.Errorf("EndedStreams allocated %d bytes and locked %d times, want under 2 MiB and at least 20", size, lock.count)
	}
}

// timedLock measures how often and how long it is held.
type timedLock struct {
	since time.Time
	held  time.Duration
	count int
}

func (l *timedLock) Lock()   { l.since, l.count = time.Now(), l.count+1 }
func (l *timedLock) Unlock() { l.held += time.Since(l.since) }

// BenchmarkEndedStreams chooses 1 % of the streams at the default stream limit.
func BenchmarkEndedStreams(b *testing.B) {
	table, lock := tableOfStreams(2_000_000), new(timedLock)
	b.ReportAllocs()
	for b.Loop() {
		table.EndedStreams(lock, dayMs, 20_000)
	}
	b.ReportMetric(float64(lock.held.Microseconds())/float64(lock.count), "us/lock")
}
