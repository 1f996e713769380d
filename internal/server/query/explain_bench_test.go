package query

import (
	"crypto/rand"
	"fmt"
	"math"
	mathrand "math/rand/v2"
	"slices"
	"sort"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
	"google.golang.org/protobuf/proto"
)

// BenchmarkExplain compares the CPU time of an explanation of 20,000 series with that of querying the p99 of each
// series in both windows, with and without encoding the responses. There are two causes, and a roll-out replaces a
// fifth of the pods.
func BenchmarkExplain(b *testing.B) {
	for _, c := range []struct {
		rows, values int // of each series and window
		isClassic    bool
	}{{1, 20, false}, {1, 500, false}, {1, 500, true}, {10, 500, false}, {10, 500, true}} {
		b.Run(fmt.Sprintf("rows=%d/values=%d/classic=%v", c.rows, c.values, c.isClassic), func(b *testing.B) {
			node, forwarder := nodetest.Open(b)
			r := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
			rng, edges := mathrand.New(mathrand.NewPCG(1, 2)), []float64{5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000}
			// Windows that start at an odd time are read from buckets of 10 s.
			start, length := r.Now().Add(-time.Hour).Truncate(time.Hour).Unix()+10, int64(10*c.rows)
			for row := range 2 * c.rows {
				var deltas []storage.Delta
				for i := range 20_000 {
					pod, route, version, median := i/100, i%50, 1, 20+float64(i%50)
					if row >= c.rows && (route == 3 && pod%4 == 1 || pod == 77) {
						median *= 8
					}
					if row >= c.rows && pod < 40 {
						pod, version = pod+1000, 2
					}
					s, h := sketch.New(sketch.DefaultPrecision), sketch.Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1)}
					for range c.values / c.rows {
						v := median * math.Exp(0.5*rng.NormFloat64())
						_ = s.Add(v) // it is finite
						h.Counts[sort.SearchFloat64s(edges, v)]++
					}
					if c.isClassic {
						s, _ = h.Sketch(sketch.DefaultPrecision) // the edges ascend
					}
					encoded, _ := s.MarshalBinary()
					deltas = append(deltas, storage.Delta{
						Metric: fmt.Sprintf(`m{method="%d",route="/%d",version="v%d",zone="%d"}`, i/50%2, route, version, pod%4),
						Node:   fmt.Sprint("pod-", pod), Start: start + 10*int64(row), Sketch: encoded, Count: s.Count(),
					})
				}
				for part := range slices.Chunk(deltas, 2000) {
					batch := storage.Batch{Producer: storage.ProducerID([]byte(rand.Text())), Seq: 1, SeenMs: node.ClockMs(), Deltas: part}
					if outcomes, err := node.Ingest(b.Context(), []storage.Batch{batch}); err != nil || outcomes[0].Status != storage.Applied {
						b.Fatalf("Ingest = %v, %v", outcomes, err)
					}
				}
			}
			if err := node.Store().Flush(b.Context()); err != nil {
				b.Fatal(err)
			}
			q := window.Query{Metric: "m{*}", Span: window.Span{From: start + length, To: start + 2*length}, Quantiles: []float64{0.99}}
			bySeries := q
			bySeries.ByNode, bySeries.GroupBy = true, []string{"method", "route", "version", "zone"}
			var reading, sending, explaining time.Duration
			for b.Loop() {
				for _, bySeries.Span = range []window.Span{q.Span, {From: start, To: start + length}} {
					began := testenv.CPUTime()
					a, err := r.Query(b.Context(), bySeries, r.Now())
					read := testenv.CPUTime()
					if _, encodeErr := proto.Marshal(api.AnswerToProto(a)); err != nil || encodeErr != nil || len(a.Results) != 20_000 {
						b.Fatalf("Query = %d results, %v, %v", len(a.Results), err, encodeErr)
					}
					reading, sending = reading+read-began, sending+testenv.CPUTime()-began
				}
				began := testenv.CPUTime()
				if e, err := Explain(b.Context(), r, window.ExplainQuery{Query: q}, r.Now()); err != nil || len(e.Causes) != 2 {
					b.Fatalf("Explain = %d causes, %v, want 2", len(e.Causes), err)
				}
				explaining += testenv.CPUTime() - began
			}
			b.ReportMetric(1e3*explaining.Seconds()/float64(b.N), "cpu-ms")
			b.ReportMetric(explaining.Seconds()/sending.Seconds(), "x-queries")
			b.ReportMetric(explaining.Seconds()/reading.Seconds(), "x-unencoded")
		})
	}
}
