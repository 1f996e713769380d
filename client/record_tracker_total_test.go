package client

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Whenever a tracker without a cluster is queried, its result is that of one sketch of all values so far.
func TestInMemoryTotal_EqualsOneSketch(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	synctest.Test(t, func(t *testing.T) {
		for round := range 24 {
			tracker := newStandaloneTracker(t)
			nodeCount := 1 << rng.IntN(12)
			octaves := 1 + rng.IntN(62)
			hasFloats := round%3 == 0

			var all sketch.Sketch
			nodes := make(map[string]bool)
			now := time.Now()
			first, last := now, now
			add := func() {
				node := fmt.Sprint("n", rng.IntN(nodeCount))
				nodes[node] = true
				f := math.Ldexp(rng.Float64()-0.2, rng.IntN(octaves+1))
				switch kind := rng.IntN(50); {
				case kind == 0:
					at := now.Add(time.Duration(rng.IntN(2e6)-1e6) * time.Second)
					tracker.AddValueAt(node, at, int64(f))
					first = time.Unix(min(first.Unix(), at.Unix()), 0)
					last = time.Unix(max(last.Unix(), at.Unix()), 0)
				case kind < 20 && hasFloats:
					if err := joinErrors(tracker.AddFloat(node, f), all.Add(f)); err != nil {
						t.Fatal(err)
					}
					return
				default:
					tracker.AddValue(node, int64(f))
				}
				all.AddInt(int64(f))
			}

			add()
			for range 20 {
				for range rng.IntN(1 << rng.IntN(13)) {
					add()
				}

				span := window.Span{From: bucketStartOf(first), To: bucketStartOf(last) + bucketSeconds}
				want := window.Answer{Metric: trackerMetric, Span: span, Results: []window.Result{{
					Node: window.AllNodes, Span: span, Count: all.Count(), Min: all.Min(), Max: all.Max(), Nodes: len(nodes),
					Estimates: []window.QuantileEstimate{{Q: 0.5, Estimate: all.Median()}},
				}}}
				if got, want := tracker.EstimateMedian(), all.Median().Float64(); math.Float64bits(got) != math.Float64bits(want) {
					t.Fatalf("round %d: EstimateMedian() = %v, want %v", round, got, want)
				}
				if got, err := tracker.Median(t.Context()); err != nil || !reflect.DeepEqual(got, want) {
					t.Fatalf("round %d: Median() = %+v, %v; want %+v", round, got, err, want)
				}
			}
		}
	})
}

// A query counts every value that was added before it, although other queries are merging the same shards.
func TestInMemoryTotal_CountsEarlierValuesOnce(t *testing.T) {
	t.Parallel()
	const goroutines, valuesEach = 4, 2000
	tracker := newStandaloneTracker(t)
	var started, finished atomic.Uint64
	var wg sync.WaitGroup
	for range goroutines {
		wg.Go(func() {
			for i := range valuesEach {
				started.Add(1)
				tracker.AddValue(fmt.Sprint("n", i%5), int64(i))
				least := finished.Add(1)
				ans, err := tracker.Median(t.Context())
				if most := started.Load(); err != nil || ans.Count() < least || ans.Count() > most {
					t.Errorf("Median() has %d values and the error %v, want %d to %d", ans.Count(), err, least, most)
					return
				}
			}
		})
	}
	wg.Wait()
}

// Converting a shard allocates, so the allocations show how many shards a query converts.
func TestInMemoryTotal_ConvertsOnlyChangedShards(t *testing.T) {
	tracker := newStandaloneTracker(t)
	addSkewed(1000, 5000, 1, tracker.AddValue)

	if n := testing.AllocsPerRun(10, func() { tracker.EstimateMedian() }); n != 0 {
		t.Errorf("EstimateMedian without new values allocates %v times, want 0", n)
	}
	n := testing.AllocsPerRun(10, func() {
		tracker.AddValue("node-00000", 1)
		tracker.EstimateMedian()
	})
	if n > 2 {
		t.Errorf("AddValue and EstimateMedian allocate %v times, want at most 2", n)
	}
}
