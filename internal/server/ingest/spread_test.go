package ingest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestSpreadEstimator_DependsOnlyOnTheFleet(t *testing.T) {
	f := func(producers, sketches int, want time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			var e spreadEstimator
			b := &validate.Batch{Data: storage.Batch{Deltas: make([]storage.Delta, sketches)}}
			for round, over := range []time.Duration{time.Second, api.MaxSendSpread, 0, api.MaxSendSpread} {
				next := time.Now().Add(api.SendInterval)
				for i := range producers {
					b.Data.Producer = storage.ProducerID{byte(i), byte(i >> 8)}
					e.observe([]*validate.Batch{b, b})
					if got := e.spread(); round > 0 && got != want {
						t.Fatalf("%d producers of %d sketches, round %d: spread %v, want %v", producers, sketches, round, got, want)
					}
					time.Sleep(over / time.Duration(producers))
				}
				time.Sleep(time.Until(next))
			}
			time.Sleep(api.SendInterval)
			if got := e.spread(); got != 0 {
				t.Errorf("spread after an idle interval = %v, want 0", got)
			}
		})
	}
	f(900, 1, 0)
	f(1, api.MaxBatchEntries, 0)
	f(4000, 1, 4*time.Second)
	f(200, 1000, 0)
	f(10_000, 1, api.MaxSendSpread)
}
