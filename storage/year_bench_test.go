package storage

import (
	"fmt"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// rollingFleet is 20,000 series, as 2,000 label sets of 40 services on 400 pods, which are all
// replaced every day.
type rollingFleet struct {
	b   *testing.B
	db  *DB
	now int64
	day int
}

func (f *rollingFleet) apply(e Entry) {
	index, _ := f.db.Applied()
	e.Index, e.Term, e.ClockMs = index+1, 1, f.now*1000
	mustApply(f.b, f.db, &e)
}

// scrape adds a value to every series, and lets time pass.
func (f *rollingFleet) scrape(then time.Duration) {
	deltas, value := make([]Delta, 0, 20_000), encode(f.now%1000)
	for pod := range 400 {
		node := fmt.Sprintf("svc-%d-day%d-%d", pod/10, f.day, pod%10)
		for i := range 50 {
			metric := fmt.Sprintf(`lat{route="/%d",service="svc-%d",status="%d"}`, i/5, pod/10, i%5)
			deltas = append(deltas, Delta{Metric: metric, Node: node, Start: f.now, Count: 1, Sketch: value})
		}
	}
	index, _ := f.db.Applied()
	f.apply(Entry{Kind: KindBatches, Batches: []Batch{batch(int(index), 2, f.now*1000, deltas...)}})
	f.now += int64(then / time.Second)
	f.apply(Entry{Kind: KindAcceptClock}) // or a step of a day would hold expiry
	for mustFlush(f.b, f.db); f.db.durable.backlog; {
		mustFlush(f.b, f.db)
	}
	mustBuild(f.b, f.db)
}

// BenchmarkYearOfRollouts compares day 365 with day 10: the heap of the store, and queries of
// the last hour. Earlier days have one value for each series, and that hour one every ten minutes.
func BenchmarkYearOfRollouts(b *testing.B) {
	f := &rollingFleet{b: b, db: mustOpen(b, filepath.Join(b.TempDir(), "state.db"), manual(b)), now: window.Day.Floor(epoch.Unix())}
	f.apply(Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: window.StandardTiers(), Format: latestClusterFormat}})
	for _, day := range []int{10, 365} {
		for ; f.day < day; f.day++ {
			f.scrape(24 * time.Hour)
		}
		for range 12 {
			f.scrape(10 * time.Minute)
		}
		var heap runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&heap)
		hour := window.Span{From: f.now - 3600, To: f.now}
		for _, c := range []struct {
			name string
			q    window.Query
		}{
			{"p99", window.Query{Metric: "lat{*}"}},
			{"graph", window.Query{Metric: "lat{*}", Step: time.Minute, Range: 10 * time.Minute}},
			{"by_pod", window.Query{Metric: "lat{*}", ByNode: true}},
			{"filtered", window.Query{Metric: `lat{route!="/1",status!="1"}`}},
		} {
			c.q.Span, c.q.Quantiles = hour, []float64{0.99}
			b.Run(fmt.Sprintf("day%d/%s", day, c.name), func(b *testing.B) {
				for b.Loop() {
					mustQuery(b, f.db, c.q)
				}
				b.ReportMetric(float64(heap.HeapAlloc)/(1<<20), "heap-MiB")
			})
		}
	}
}
