package storage

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkYield shows both costs that the yielder balances. Run it with -cpu 1.
func BenchmarkYield(b *testing.B) {
	b.Run("idle", func(b *testing.B) { benchFlushBeside(b, 0, nil) })
	b.Run("busy", func(b *testing.B) { benchFlushBeside(b, 4, func() {}) })
	b.Run("queries", func(b *testing.B) {
		db, _ := benchDB(b, 10, 60)
		q := checkedQuery(b, window.Query{Metric: "latency_us"})
		var latencies []time.Duration
		benchFlushBeside(b, 1, func() {
			due := time.Now().Add(2 * time.Millisecond)
			time.Sleep(time.Until(due))
			if _, err := db.Query(b.Context(), q); err != nil {
				b.Error(err)
			}
			latencies = append(latencies, time.Since(due))
		})
		slices.Sort(latencies)
		b.ReportMetric(latencies[len(latencies)/2].Seconds()*1000, "query-p50-ms")
		b.ReportMetric(latencies[len(latencies)*9/10].Seconds()*1000, "query-p90-ms")
	})
}

// benchFlushBeside times flushes of 20,000 sketches while each of a number of goroutines
// calls work, at least once and until the flush ends.
func benchFlushBeside(b *testing.B, goroutines int, work func()) {
	b.Helper()
	db, feed := benchDB(b, 10_000, 1)
	for b.Loop() {
		b.StopTimer()
		for range 2 {
			for _, e := range feed.bucket(0) {
				mustApply(b, db, e)
			}
		}
		flushing, flushed := context.WithCancel(b.Context())
		var others sync.WaitGroup
		for range goroutines {
			others.Go(func() {
				for work(); flushing.Err() == nil; {
					work()
				}
			})
		}
		b.StartTimer()
		mustFlush(b, db)
		flushed()
		others.Wait()
	}
}
