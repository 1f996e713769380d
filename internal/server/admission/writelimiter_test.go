package admission

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A burst of clients that honor Retry-After gets the full throughput with few
// rejections.
func TestWriteLimiter_ServesABurstInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, size, rate = 1000, 150_000, 100 // rate is in writes per second
		l := newWriteLimiter()
		log := make(chan struct{}, 1) // a mutex would hold up the clock of the bubble
		var mu sync.Mutex             // guards most and refused
		var most int64
		refused := 0
		began := time.Now()
		var all sync.WaitGroup
		for range clients {
			all.Go(func() {
				for {
					done, after := l.acquire(t.Context(), size)
					if done == nil {
						mu.Lock()
						refused++
						mu.Unlock()
						time.Sleep(after)
						continue
					}
					inside := l.usedBytes()
					mu.Lock()
					most = max(most, inside)
					mu.Unlock()
					log <- struct{}{}
					time.Sleep(time.Second / rate)
					<-log
					done()
					return
				}
			})
		}
		all.Wait()
		if took, want := time.Since(began), clients*time.Second/rate; took > want*5/4 {
			t.Errorf("%d writes take %v, want %v", clients, took, want)
		}
		if refused > 4*clients {
			t.Errorf("%d refusals for %d writes", refused, clients)
		}
		if most > maxWriteCapacity+size {
			t.Errorf("%d bytes are inside at once, want %d at most", most, maxWriteCapacity+size)
		}
		if l.used != 0 || l.queue.Len() != 0 {
			t.Errorf("%d bytes are inside and %d writes wait in the end", l.used, l.queue.Len())
		}
	})
}

func TestWriteLimiter_CapacityFollowsLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newWriteLimiter()
		write := func(size int64, work time.Duration) {
			done, _ := l.acquire(t.Context(), size)
			if done == nil {
				t.Fatalf("a lone write of %d bytes is rejected", size)
			}
			time.Sleep(work)
			done()
		}
		for range 100 {
			write(100_000, 10*time.Millisecond)
		}
		if l.capacity != maxWriteCapacity {
			t.Errorf("room for %d bytes when writes take 10 ms, want %d", l.capacity, maxWriteCapacity)
		}
		for range 100 {
			write(100_000, 2*targetWriteLatency)
		}
		if l.capacity != minWriteCapacity {
			t.Errorf("room for %d bytes when writes take a second, want %d", l.capacity, minWriteCapacity)
		}
		write(8<<20, 0) // larger than the capacity
	})
}
