//go:build unix

package query

import (
	"crypto/rand"
	"fmt"
	"math"
	mathrand "math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	benchNames    = 1000
	benchSlow     = 10
	benchRoutes   = 4
	benchNodes    = 25
	benchMinutes  = 300
	benchDoubling = 20 // minutes ago
)

// sampleSketches returns encoded sketches of 100 log-normal values each.
func sampleSketches(rng *mathrand.Rand, median float64) (list [][]byte) {
	for range 200 {
		s := sketch.New(sketch.DefaultPrecision)
		for range 100 {
			_ = s.Add(median * math.Exp(0.5*rng.NormFloat64())) // it is finite
		}
		encoded, _ := s.MarshalBinary() // it cannot fail
		list = append(list, encoded)
	}
	return list
}

// ingestFleet writes 100,000 series. The nodes of a name take turns, which shortens the setup and leaves the rows
// of all nodes together as they are. The first three names have all nodes in each minute, because their series are read.
// The names called "slow_*" have doubled.
func ingestFleet(b *testing.B, node *raftfsm.Node, end int64) (names []string) {
	for i := range benchNames {
		prefix := "steady"
		if i < benchSlow {
			prefix = "slow"
		}
		names = append(names, fmt.Sprintf("%s_%03d", prefix, i))
	}

	rng := mathrand.New(mathrand.NewPCG(1, 2))
	usual, doubled, tenfold := sampleSketches(rng, 20), sampleSketches(rng, 40), sampleSketches(rng, 200)

	for age := benchMinutes; age > 0; age-- {
		var deltas []storage.Delta
		for i, name := range names {
			pool, nodes := usual, 1
			if age <= benchDoubling && i < benchSlow {
				pool = doubled
			}
			if i < explainedChanges {
				nodes = benchNodes
				if age <= benchDoubling {
					pool = tenfold
				}
			}

			for series := range benchRoutes * nodes {
				deltas = append(deltas, storage.Delta{
					Metric: fmt.Sprintf(`%s{route="/%d"}`, name, series%benchRoutes),
					Node:   fmt.Sprint("pod-", (age+series/benchRoutes)%benchNodes),
					Start:  end - int64(60*age),
					Sketch: pool[rng.IntN(len(pool))],
					Count:  100,
				})
			}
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
	return names
}

// BenchmarkChanges compares the CPU time of a search for changes with that of a p99 graph of each name, over the same
// hour in the same steps of a minute. Ten names have changed.
func BenchmarkChanges(b *testing.B) {
	node, forwarder := nodetest.Open(b)
	r := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
	end := r.Now().Truncate(time.Minute).Unix()
	hour := window.Span{From: end - 3600, To: end}
	all := ingestFleet(b, node, end)

	for _, c := range []struct {
		pattern string
		names   []string
		changed int
	}{
		{"*", all, benchSlow},
		{"steady*", all[benchSlow:], 0},
		{"slow*", all[:benchSlow], benchSlow},
	} {
		b.Run(c.pattern, func(b *testing.B) {
			var graphing, searching time.Duration
			for b.Loop() {
				runtime.GC()
				began := cpuTime(b)
				for _, name := range c.names {
					q := window.Query{Metric: window.Metric(name + "{*}"), Span: hour, Step: time.Minute, Quantiles: []float64{0.99}, Read: window.Stale}
					if a, err := r.Query(b.Context(), q, r.Now()); err != nil || len(a.Results) != 60 {
						b.Fatalf("Query = %d results, %v", len(a.Results), err)
					}
				}
				graphing += cpuTime(b) - began

				runtime.GC()
				began = cpuTime(b)
				got, err := Changes(b.Context(), r, window.ChangesQuery{Names: []string{c.pattern}, Span: hour}, r.Now())
				if changed := len(got.Changes) + got.Omitted; err != nil || changed != c.changed {
					b.Fatalf("Changes = %d changes, %v, want %d", changed, err, c.changed)
				}
				searching += cpuTime(b) - began
			}

			b.ReportMetric(1e3*searching.Seconds()/float64(b.N), "cpu-ms")
			b.ReportMetric(searching.Seconds()/graphing.Seconds(), "x-graphs")
		})
	}
}
