package storage

import (
	"fmt"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// rollingFleet simulates services of 50 label sets and 10 pods each. All pods are replaced every
// day.
type rollingFleet struct {
	t        testing.TB
	db       *DB
	services int
	now      int64
	day      int
}

func newRollingFleet(t testing.TB, services int) *rollingFleet {
	f := &rollingFleet{t: t, db: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t)), services: services, now: window.Day.Floor(epoch.Unix())}
	f.apply(Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: window.StandardTiers(), Format: latestClusterFormat}})
	return f
}

func (f *rollingFleet) apply(e Entry) {
	index, _ := f.db.Applied()
	e.Index, e.Term, e.ClockMs = index+1, 1, f.now*1000
	mustApply(f.t, f.db, &e)
}

// pod returns the present id of a pod.
func (f *rollingFleet) pod(n int) string { return fmt.Sprintf("svc-%d-day%d-%d", n/10, f.day, n%10) }

// scrape adds a value to every series, and lets time pass.
func (f *rollingFleet) scrape(then time.Duration) {
	deltas, value := make([]Delta, 0, f.services*500), encode(f.now%1000)
	for pod := range f.services * 10 {
		node := f.pod(pod)
		for i := range 50 {
			metric := fmt.Sprintf(`lat{route="/%d",service="svc-%d",status="%d"}`, i/5, pod/10, i%5)
			deltas = append(deltas, Delta{Metric: metric, Node: node, Start: f.now, Count: 1, Sketch: value})
		}
	}
	index, _ := f.db.Applied()
	f.apply(Entry{Kind: KindBatches, Batches: []Batch{batch(int(index), 2, f.now*1000, deltas...)}})
	f.now += int64(then / time.Second)
	f.apply(Entry{Kind: KindAcceptClock}) // otherwise a step of a day would suspend expiry
	for mustFlush(f.t, f.db); f.db.flusher.hasMaintenanceBacklog; {
		mustFlush(f.t, f.db)
	}
	mustBuild(f.t, f.db)
}

// runUntil adds one value per series for each day before the given one, and then a value every ten
// minutes for two hours.
func (f *rollingFleet) runUntil(day int) {
	for ; f.day < day; f.day++ {
		f.scrape(24 * time.Hour)
	}
	for range 12 {
		f.scrape(10 * time.Minute)
	}
}

// liveHeapMiB returns the size of the objects in use.
func liveHeapMiB() float64 {
	var heap runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&heap)
	return float64(heap.HeapAlloc) / (1 << 20)
}

// BenchmarkYearOfRollouts compares day 365 with day 10 for 20,000 series: the heap of the store,
// before and after a restart, the time of Open, and queries of the last hour. Both stores are
// built first, so that the times that are compared are taken one after the other.
func BenchmarkYearOfRollouts(b *testing.B) {
	var fleets []*rollingFleet
	heaps := make(map[*rollingFleet]float64)
	for _, day := range []int{10, 365} {
		before := liveHeapMiB()
		f := newRollingFleet(b, 40)
		f.runUntil(day)
		fleets, heaps[f] = append(fleets, f), liveHeapMiB()-before
	}
	each := func(name string, fn func(*testing.B, *rollingFleet, window.Span)) {
		for _, f := range fleets {
			b.Run(fmt.Sprintf("%s/day%d", name, f.day), func(b *testing.B) {
				began := testenv.CPUTime()
				fn(b, f, window.Span{From: f.now - 3600, To: f.now})
				b.ReportMetric(float64(testenv.CPUTime()-began)/float64(b.N), "cpu-ns/op")
			})
		}
	}
	for _, c := range []struct {
		name string
		q    window.Query
	}{
		{"p99", window.Query{Metric: "lat{*}"}},
		{"graph", window.Query{Metric: "lat{*}", Step: time.Minute, Range: 10 * time.Minute}},
		{"by_pod", window.Query{Metric: "lat{*}", ByNode: true}},
		{"filtered", window.Query{Metric: `lat{route!="/1",status!="1"}`}},
		{"one_pod", window.Query{Metric: `lat{status!="1"}`, Nodes: []string{"the pod"}}},
	} {
		each(c.name, func(b *testing.B, f *rollingFleet, hour window.Span) {
			q := c.q
			q.Span, q.Quantiles = hour, []float64{0.99}
			if q.Nodes != nil {
				q.Nodes = []string{f.pod(123)}
			}
			for b.Loop() {
				if a := mustQuery(b, f.db, q); len(a.Results) == 0 {
					b.Fatalf("Query(%+v) has no results", q)
				}
			}
			b.ReportMetric(heaps[f], "heap-MiB")
		})
	}
	each("list_pods", func(b *testing.B, f *rollingFleet, hour window.Span) {
		for b.Loop() {
			if ids, err := f.db.NodeIDs(ctx, Filter{Span: hour}); err != nil || len(ids) != 400 {
				b.Fatalf("NodeIDs = %d ids, %v, want 400", len(ids), err)
			}
		}
	})
	each("open", func(b *testing.B, f *rollingFleet, _ window.Span) {
		if err := f.db.Close(); err != nil {
			b.Fatal(err)
		}
		var heap float64
		for b.Loop() {
			b.StopTimer()
			before := liveHeapMiB()
			b.StartTimer()
			db, err := Open(f.db.path, manualFlush(b))
			if err != nil {
				b.Fatal(err)
			}
			b.StopTimer()
			heap = liveHeapMiB() - before
			if err := db.Close(); err != nil {
				b.Fatal(err)
			}
			b.StartTimer()
		}
		b.ReportMetric(heap, "heap-MiB")
	})
}
