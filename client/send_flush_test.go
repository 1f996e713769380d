package client

import (
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRecorder_FollowsTheSendSpread(t *testing.T) {
	t.Parallel()
	// The response to flush i requests spreadsMs[i]. Every flush is delayed by half of its spread.
	f := func(every time.Duration, spreadsMs []uint32, wantDelaysMs ...int64) {
		synctest.Test(t, func(t *testing.T) {
			c, cluster, _ := newTestClient(t, Options{FlushEvery: every})
			c.sender.randomFloat = func() float64 { return 0.5 }
			h := c.Recorder("n1", RecorderOptions{}).Metric("m")
			var delaysMs []int64
			for _, spread := range spreadsMs {
				cluster.mu.Lock()
				cluster.sendSpreadMs = spread
				cluster.mu.Unlock()
				h.AddInt(1)
				end := time.Now().Truncate(every).Add(every)
				for before := cluster.valueCount("m"); cluster.valueCount("m") == before; synctest.Wait() {
					time.Sleep(50 * time.Millisecond)
				}
				delaysMs = append(delaysMs, time.Since(end).Milliseconds())
			}
			if !slices.Equal(delaysMs, wantDelaysMs) {
				t.Errorf("every %v, spreads %v: delays %v, want %v", every, spreadsMs, delaysMs, wantDelaysMs)
			}
			began := time.Now()
			h.AddInt(1)
			flush(t, c)
			h.AddInt(1)
			mustClose(t, c)
			if took := time.Since(began); took != 0 {
				t.Errorf("Flush and Close waited %v", took)
			}
		})
	}
	f(10*time.Second, []uint32{0, 3000, 0, 0, 0, 0}, 500, 500, 1500, 1000, 500, 500)
	f(10*time.Second, []uint32{8000, 0, 8000, 8000}, 500, 4000, 3500, 4000) // a new leader
	f(10*time.Second, []uint32{math.MaxUint32, 0}, 500, 4000)
	f(10*time.Second, []uint32{4180, 0}, 500, 2000)
	f(5*time.Second, []uint32{8000, 8000, 8000}, 250, 2000, 2000)
	f(time.Minute, []uint32{2000, 8000, 8000}, 3000, 3000, 4000)
}
