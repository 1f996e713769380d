package storage

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// BenchmarkMillion ranks the outliers among a million nodes, and lists the nodes. Each has sent
// five values in two buckets.
func BenchmarkMillion(b *testing.B) {
	const nodes = 1_000_000
	random := rand.New(rand.NewPCG(1, 2))
	sketches := make([][]byte, 1000)
	for i := range sketches {
		s := sketch.New(testPrecision)
		for range 5 {
			s.AddInt(int64(20_000 * math.Exp(random.NormFloat64())))
		}
		sketches[i], _ = s.MarshalBinary() // never fails
	}
	db := newDB(b)
	index := uint64(1)
	for start := int64(0); start < 20; start += 10 {
		for at := 0; at < nodes; at += 1000 {
			index++
			batch := Batch{Producer: producerID(0), Seq: index - 1, Hash: index}
			for n := at; n < at+1000; n++ {
				s := sketches[random.IntN(len(sketches))]
				batch.Deltas = append(batch.Deltas, Delta{Metric: "latency_us", Node: fmt.Sprintf("node-%07d", n), Start: start, Sketch: s, Count: 5})
			}
			mustApply(b, db, batches(index, 0, batch))
		}
		mustFlush(b, db)
	}
	run := func(name string, ask func() (int, error)) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			began := testenv.CPUTime()
			for b.Loop() {
				if n, err := ask(); n != nodes || err != nil {
					b.Fatalf("%d nodes, %v", n, err)
				}
			}
			b.ReportMetric((testenv.CPUTime()-began).Seconds()/float64(b.N), "cpu-s/answer")
		})
	}
	run("outliers", func() (int, error) {
		o, err := outliersOf(db, window.OutliersQuery{Query: checkedQuery(b, window.Query{Metric: "latency_us", Span: spanOf(0, 20)}), Top: 10})
		return o.Ranked, err
	})
	run("nodes", func() (int, error) {
		infos, _, err := db.Nodes(ctx, "latency_us", federation.Grid{})
		return len(infos), err
	})
}
