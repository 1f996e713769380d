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
					done := l.acquire(t.Context(), size)
					if done == nil {
						mu.Lock()
						refused++
						mu.Unlock()
						time.Sleep(l.scheduleRetry(size))
						continue
					}
					inside := l.loadUsedBytes()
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
		if l.usedBytes != 0 || l.queue.Len() != 0 {
			t.Errorf("%d bytes are inside and %d writes wait in the end", l.usedBytes, l.queue.Len())
		}
	})
}

func TestWriteLimiter_CapacityFollowsLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newWriteLimiter()
		f := func(clients int, work time.Duration, want int64) {
			t.Helper()
			var all sync.WaitGroup
			for range clients {
				all.Go(func() {
					for range 20 {
						if done := l.acquire(t.Context(), 100_000); done != nil {
							time.Sleep(work)
							done()
						}
					}
				})
			}
			all.Wait()
			if l.capacityBytes != want {
				t.Errorf("capacity after %d clients with writes of %v = %d, want %d", clients, work, l.capacityBytes, want)
			}
		}
		f(1, 10*time.Millisecond, minWriteCapacity) // or a later burst would be admitted whole
		f(100, 10*time.Millisecond, maxWriteCapacity)
		f(100, 2*targetWriteLatency, minWriteCapacity)
	})
}
