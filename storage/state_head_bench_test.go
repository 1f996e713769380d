package storage

import (
	"math/rand/v2"
	"runtime"
	"testing"
)

// BenchmarkHead_Fill measures the time and memory of a delta for the usual shapes of a head.
func BenchmarkHead_Fill(b *testing.B) {
	const deltas = 200_000
	shuffled := rand.New(rand.NewPCG(1, 1)).Perm(deltas)
	d := newDelta("m", "a", 0, 1)

	f := func(name string, totalCount int, place func(i int) (metric, bucket int)) {
		var totals []*total
		for i := range totalCount {
			totals = append(totals, &total{metric: metric{number: uint32(deltas + i)}})
		}

		b.Run(name, func(b *testing.B) {
			var h *head
			for b.Loop() {
				h = newHead()
				for i := range deltas {
					metric, bucket := place(i)
					h.add(uint32(metric), int64(10*bucket), 0, &d, false)
					h.addToTotals(totals, int64(10*bucket))
				}
			}

			var with, without runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&with)
			runtime.KeepAlive(h)
			runtime.GC()
			runtime.ReadMemStats(&without)
			b.ReportMetric(float64(with.HeapAlloc-without.HeapAlloc)/deltas, "B/delta")
		})
	}
	f("scrapes", 3, func(i int) (int, int) { return i % 50_000, i / 50_000 })
	f("nodes", 0, func(i int) (int, int) { return 0, i / 10_000 })
	f("ascending", 0, func(i int) (int, int) { return 0, i })
	f("descending", 0, func(i int) (int, int) { return 0, -i })
	f("shuffled", 0, func(i int) (int, int) { return 0, shuffled[i] })
}
