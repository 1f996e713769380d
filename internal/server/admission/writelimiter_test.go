package admission

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A burst of clients that honour Retry-After gets the full throughput with few rejections.
func TestWriteLimiter_ServesABurstInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, size, rate = 1000, 150_000, 100 // rate is in writes per second
		l := newWriteLimiter()
		log := make(chan struct{}, 1) // serialises the writes; waiting for a mutex would stop the fake clock
		var mu sync.Mutex             // guards peakBytes and rejected
		var peakBytes int64
		rejected := 0
		began := time.Now()
		var all sync.WaitGroup
		for range clients {
			all.Go(func() {
				for {
					done := l.acquire(t.Context(), size, began, maxWriteWait)
					if done == nil {
						mu.Lock()
						rejected++
						mu.Unlock()
						time.Sleep(l.scheduleRetry(size))
						continue
					}
					admittedBytes := l.loadUsedBytes()
					mu.Lock()
					peakBytes = max(peakBytes, admittedBytes)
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
		if rejected > 4*clients {
			t.Errorf("%d rejections for %d writes", rejected, clients)
		}
		if peakBytes > maxWriteCapacity+size {
			t.Errorf("%d bytes are admitted at once, want %d at most", peakBytes, maxWriteCapacity+size)
		}
		if l.usedBytes != 0 || l.waiters.Len() != 0 {
			t.Errorf("%d bytes are admitted and %d writes wait in the end", l.usedBytes, l.waiters.Len())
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
						if done := l.acquire(t.Context(), 100_000, time.Now(), time.Second); done != nil {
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
		// low load must not grow the capacity, or a later burst would be admitted whole
		f(1, 10*time.Millisecond, minWriteCapacity)
		f(100, 10*time.Millisecond, maxWriteCapacity)
		f(100, 2*targetWriteLatency, minWriteCapacity)
	})
}
