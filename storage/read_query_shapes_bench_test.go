package storage

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// queryShape is one kind of query.
type queryShape struct {
	name  string
	query window.Query
}

// BenchmarkShapes shows how the cost of each kind of query grows with its span and its nodes. The
// data is fully rolled up, and the spans begin and end inside buckets of every tier. For the hour,
// nodes send every ten seconds. For the day and the month they do so only near the ends of the
// span, and once a minute or every half hour in between. That fills the file in seconds, and a
// query merges just as many rows.
func BenchmarkShapes(b *testing.B) {
	for _, s := range []struct {
		name   string
		length time.Duration
		every  int // sampling interval in base buckets
		nodes  []int
	}{
		{"1h", time.Hour, 1, []int{100, 1000, 10_000}},
		{"24h", 24 * time.Hour, 6, []int{10, 100, 1000}},
		{"30d", 30 * 24 * time.Hour, 180, []int{10, 100, 1000}},
	} {
		for _, nodes := range s.nodes {
			b.Run(fmt.Sprintf("%s/nodes=%d", s.name, nodes), func(b *testing.B) {
				from := time.Unix(0, 0).Add(3*time.Minute + 20*time.Second)
				span := window.Between(from, from.Add(s.length))
				db := sparseDB(b, nodes, span, s.every)
				for _, shape := range shapesOver(span, s.length, nodes) {
					b.Run(shape.name, func(b *testing.B) { benchShape(b, db, shape.query) })
				}
				_ = db.Kill()
			})
		}
	}
}

func shapesOver(span window.Span, length time.Duration, nodes int) []queryShape {
	m := window.Metric("latency_us")
	one := []string{fmt.Sprintf("node-%06d", nodes/2)}
	return []queryShape{
		{"fleet", window.Query{Metric: m, Span: span}},
		{"node", window.Query{Metric: m, Span: span, Nodes: one}},
		{"bynode", window.Query{Metric: m, Span: span, ByNode: true}},
		{"series60", window.Query{Metric: m, Span: span, Step: length / 60}},
		{"tenth", window.Query{Metric: m, Span: span, Nodes: []string{"node-*0"}}},
	}
}

// benchShape reports the wall time and CPU time per query in milliseconds, the rows merged, and the
// CPU time per row.
func benchShape(b *testing.B, db *DB, q window.Query) {
	q = checkedQuery(b, q)
	var a window.Answer
	b.ReportAllocs()
	began := testenv.CPUTime()
	for b.Loop() {
		var err error
		if a, err = db.Query(ctx, q); err != nil {
			b.Fatal(err)
		}
	}
	if len(a.Results) == 0 || a.BucketsMerged == 0 {
		b.Fatal("the query returned nothing")
	}
	cpu := float64((testenv.CPUTime() - began).Nanoseconds()) / float64(b.N)
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/1e6, "ms/answer")
	b.ReportMetric(cpu/1e6, "cpu-ms/answer")
	b.ReportMetric(float64(a.BucketsMerged), "rows")
	b.ReportMetric(cpu/float64(a.BucketsMerged), "cpu-ns/row")
	b.ReportMetric(float64(len(a.Results)), "results")
}

// sparseDB returns a fully rolled-up DB with values of all nodes until shortly after span. Every
// base bucket of the first and last hour has values, and a sample of the buckets in between.
func sparseDB(b *testing.B, nodes int, span window.Span, every int) *DB {
	b.Helper()
	return sparseDBWithTiers(b, window.ForeverTiers(), nodes, span, every)
}

func sparseDBWithTiers(b *testing.B, tiers window.Tiers, nodes int, span window.Span, every int) *DB {
	b.Helper()
	db := mustOpen(b, filepath.Join(b.TempDir(), "state.db"), manualFlush(b))
	first := initEntry()
	first.Cluster.Tiers = tiers
	mustApply(b, db, first)

	f := newFeed(nodes)
	tick := func(clockMs int64) {
		f.index++
		mustApply(b, db, &Entry{Index: f.index, Term: 1, ClockMs: clockMs, Kind: KindTick})
	}
	until := span.To + 60
	for start := int64(0); start < until; start += 10 {
		between := start >= 3600 && start < span.To-span.To%3600
		if between && start%(int64(every)*10) != 0 {
			continue
		}
		for _, e := range f.bucket(start) {
			if out := mustApply(b, db, e); out[0].Status != Applied {
				b.Fatalf("batch at %d: status %d", start, out[0].Status)
			}
		}
		tick(start*1000 + 10_000)
		if current, _ := db.HeadBytes(); current > 32<<20 {
			mustFlush(b, db)
		}
	}
	tick(until*1000 + 31_000)
	for db.flusher.state.clockMs < db.ClockMs() || db.flusher.hasMaintenanceBacklog {
		mustFlush(b, db)
	}
	return db
}
