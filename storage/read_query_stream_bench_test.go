package storage

import (
	"runtime"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkQueryStream queries 10,000 nodes by node over an hour, buffered and streamed. It reports
// the time to the first and last result, and the live heap beyond the DB's own.
func BenchmarkQueryStream(b *testing.B) {
	from := time.Unix(0, 0).Add(3*time.Minute + 20*time.Second)
	span := window.Between(from, from.Add(time.Hour))
	db := sparseDB(b, 10_000, span, 1)
	medians := window.Query{Metric: "latency_us", Span: span, ByNode: true}
	series := medians
	series.Quantiles, series.Step = []float64{0.25, 0.5, 0.75, 0.9, 0.99}, 10*time.Minute
	held := func(q window.Query, seen func(window.Answer) error) error {
		a, err := db.Query(ctx, q)
		if err != nil {
			return err
		}
		return seen(a)
	}
	parts := func(q window.Query, seen func(window.Answer) error) error { return db.QueryStream(ctx, q, seen) }
	for _, c := range []struct {
		name  string
		query window.Query
		ask   func(window.Query, func(window.Answer) error) error
	}{
		{"medians/held", medians, held}, {"medians/parts", medians, parts}, {"series/held", series, held}, {"series/parts", series, parts},
	} {
		b.Run(c.name, func(b *testing.B) { benchParts(b, checkedQuery(b, c.query), c.ask) })
	}
}

func benchParts(b *testing.B, q window.Query, ask func(window.Query, func(window.Answer) error) error) {
	before, most := liveBytes(), uint64(0)
	var first time.Duration
	results := 0
	for b.Loop() {
		began, some := time.Now(), false
		err := ask(q, func(a window.Answer) error {
			results += len(a.Results)
			if !some && len(a.Results) > 0 {
				some, first = true, first+time.Since(began)
			}
			b.StopTimer()
			most = max(most, liveBytes())
			b.StartTimer()
			runtime.KeepAlive(a)
			return nil
		})
		if err != nil {
			b.Fatal(err)
		}
	}
	if results < 10_000*b.N {
		b.Fatalf("%d results", results)
	}
	b.ReportMetric(first.Seconds()*1e3/float64(b.N), "ms/first")
	b.ReportMetric(float64(most-min(before, most))/(1<<20), "MiB-live")
}

// liveBytes returns the size of the live heap.
func liveBytes() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
