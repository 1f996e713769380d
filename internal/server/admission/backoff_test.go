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
			c.writeLimiter.lastScheduledRetryAt = began.Add(backlog)
			c.requestCount.Store(requests)
			c.bufferedBytes.Store(bufferBudget)
			time.AfterFunc(time.Millisecond, func() {
				if _, size := c.InFlight(); size != bufferBudget {
					t.Errorf("a rejected write holds %d bytes", size-bufferBudget)
				}
			})
			if got := post(t, c, writeRoute, zeros(100_000), ignore, header...); got != 429 || time.Since(began) != want {
				t.Errorf("backlog %v, %d requests, %v: %d after %v, want 429 after %v", backlog, requests, header, got, time.Since(began), want)
			}
		})
	}
	f(0, 0, 0)
	f(4*time.Second, 0, maxWriteWait)
	f(4*time.Second, maxInFlight/2, 0)
	f(4*time.Second, 0, time.Second, "Connect-Timeout-Ms", "2000")
	f(4*time.Second, 0, time.Second, "Grpc-Timeout", "2000000u")
	f(4*time.Second, 0, maxWriteWait, "Grpc-Timeout", "99999999H")
	f(4*time.Second, 0, maxWriteWait, "Grpc-Timeout", "x")
}
