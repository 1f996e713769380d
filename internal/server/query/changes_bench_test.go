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
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	benchNames   = 1000
	benchSlow    = 10
	benchGroups  = 10
	benchNodes   = 10
	benchMinutes = 300
	benchRise    = 20 // minutes ago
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

// ingestDeltas stores deltas, as a client would.
func ingestDeltas(b *testing.B, node *raftfsm.Node, deltas []storage.Delta) {
	for part := range slices.Chunk(deltas, 2000) {
		batch := storage.Batch{Producer: storage.ProducerID([]byte(rand.Text())), Seq: 1, SeenMs: node.ClockMs(), Deltas: part}
		if outcomes, err := node.Ingest(b.Context(), []storage.Batch{batch}); err != nil || outcomes[0].Status != storage.Applied {
			b.Fatalf("Ingest = %v, %v", outcomes, err)
		}
	}
}

// ingestFleet writes 100,000 series, in ten groups of a label for each name. The nodes of a name take turns, which
// shortens the setup and leaves the rows of all nodes together as they are. In the names called "slow_*", one group has
// become ten times slower. They have all nodes in each minute, because their series are read.
func ingestFleet(b *testing.B, node *raftfsm.Node, label string, end int64) (names []string) {
	for i := range benchNames {
		prefix := "steady"
		if i < benchSlow {
			prefix = "slow"
		}
		names = append(names, fmt.Sprintf("%s_%03d", prefix, i))
	}

	rng := mathrand.New(mathrand.NewPCG(1, 2))
	usual, tenfold := sampleSketches(rng, 20), sampleSketches(rng, 200)

	for age := benchMinutes; age > 0; age-- {
		var deltas []storage.Delta
		for i, name := range names {
			nodes := 1
			if i < benchSlow {
				nodes = benchNodes
			}

			for series := range benchGroups * nodes {
				pool := usual
				if age <= benchRise && i < benchSlow && series%benchGroups == 0 {
					pool = tenfold
				}
				deltas = append(deltas, storage.Delta{
					Metric: fmt.Sprintf(`%s{%s="g%d"}`, name, label, series%benchGroups),
					Node:   fmt.Sprint("pod-", (age+series/benchGroups)%benchNodes),
					Start:  end - int64(60*age),
					Sketch: pool[rng.IntN(len(pool))],
					Count:  100,
				})
			}
		}
		ingestDeltas(b, node, deltas)

		if age%5 == 1 { // the member would otherwise reject writes for overload
			if err := node.Store().Flush(b.Context()); err != nil {
				b.Fatal(err)
			}
		}
	}
	return names
}

// BenchmarkChanges compares the CPU time of a search for changes with that of a p99 graph by job of each name, over the
// same hour in the same steps of a minute. Ten names have changed. Each name has ten services, or ten routes of one.
func BenchmarkChanges(b *testing.B) {
	for _, label := range []string{"job", "route"} {
		b.Run(label, func(b *testing.B) { benchmarkChanges(b, label) })
	}
}

func benchmarkChanges(b *testing.B, label string) {
	node, forwarder := nodetest.Open(b)
	r := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
	end := r.Now().Truncate(time.Minute).Unix()
	hour := window.Span{From: end - 3600, To: end}
	all := ingestFleet(b, node, label, end)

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
				began := testenv.CPUTime()
				for _, name := range c.names {
					q := window.Query{Metric: window.Metric(name + "{*}"), Span: hour, Step: time.Minute, Quantiles: []float64{0.99}, Read: window.Stale}
					q.GroupBy = []string{"job"}
					if a, err := r.Query(b.Context(), q, r.Now()); err != nil || len(a.Results) < 60 {
						b.Fatalf("Query = %d results, %v", len(a.Results), err)
					}
				}
				graphing += testenv.CPUTime() - began

				runtime.GC()
				began = testenv.CPUTime()
				got, err := Changes(b.Context(), r, window.ChangesQuery{Names: []string{c.pattern}, Span: hour}, r.Now(), ChangesOptions{})
				if changed := len(got.Changes) + got.Omitted; err != nil || changed != c.changed {
					b.Fatalf("Changes = %d changes, %v, want %d", changed, err, c.changed)
				}
				searching += testenv.CPUTime() - began
			}

			b.ReportMetric(1e3*searching.Seconds()/float64(b.N), "cpu-ms")
			b.ReportMetric(searching.Seconds()/graphing.Seconds(), "x-graphs")
		})
	}
}
