package admission

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRejectWrite_WaitsForPartOfTheRetryDelay(t *testing.T) {
	f := func(backlog time.Duration, requests int64, want time.Duration, header ...string) {
		synctest.Test(t, func(t *testing.T) {
			c, began := New(0), time.Now()
			c.writeLimiter.usedBytes, c.writeLimiter.lastScheduledRetryAt = maxWriteCapacity, began.Add(backlog)
			c.requestCount.Store(requests)
			time.AfterFunc(writeQueueTimeout+time.Millisecond, func() {
				if _, size := c.InFlight(); size != 0 {
					t.Errorf("a rejected write holds %d bytes", size)
				}
			})
			if got := post(t, c, writeRoute, zeros(100_000), ignore, header...); got != 429 || time.Since(began) != want {
				t.Errorf("backlog %v, %d requests, %v: %d after %v, want 429 after %v", backlog, requests, header, got, time.Since(began), want)
			}
		})
	}
	f(0, 0, writeQueueTimeout)
	f(time.Minute, 0, maxRejectionDelay)
	f(time.Minute, maxInFlight/2, writeQueueTimeout)
	f(time.Minute, 0, 1800*time.Millisecond, "Connect-Timeout-Ms", "2000")
	f(time.Minute, 0, 1800*time.Millisecond, "Grpc-Timeout", "2000000u")
	f(time.Minute, 0, maxRejectionDelay, "Grpc-Timeout", "99999999H")
	f(time.Minute, 0, maxRejectionDelay, "Grpc-Timeout", "x")
}
