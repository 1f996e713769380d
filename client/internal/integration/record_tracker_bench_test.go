package integration

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

const agedNodes = 10_000

// BenchmarkEstimateMedian reports median latencies on three members in this process, with 10,000 nodes:
//
//   - add+estimate: AddValue and EstimateMedian, which make a replicated write and a query
//   - estimate: EstimateMedian without a new value
//   - week: the median of the last seven days
//   - bare: two empty HTTP requests on loopback
//   - unsent: EstimateMedian after a new value of every node
//
// The first four take turns, so that other load on the machine affects them alike.
func BenchmarkEstimateMedian(b *testing.B) {
	tiers := window.StandardTiers()
	tiers[len(tiers)-1].KeepNode = 0 // otherwise values older than two years are rejected

	for _, years := range []int{2, 10} {
		b.Run(fmt.Sprint("years=", years), func(b *testing.B) {
			cluster := clustertest.Start(b, 3, clustertest.Options{Raft: raftfsm.Options{Tiers: tiers}})
			c := cluster.Client()
			addAgedHistory(b, c, 365*years)
			cluster.WaitEqual()
			time.Sleep(15 * time.Second) // the members flush and roll up

			tracker := c.MedianTracker("values")
			estimate := func() error {
				if math.IsNaN(tracker.EstimateMedian()) {
					return errors.Join(errors.New("no estimate"), tracker.Err())
				}
				return nil
			}

			bare := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			defer bare.Close()
			request := func() error {
				res, err := bare.Client().Get(bare.URL)
				if err != nil {
					return err
				}
				return res.Body.Close()
			}

			latencies := make(map[string][]time.Duration)
			measure := func(name string, call func() error) {
				began := time.Now()
				if err := call(); err != nil {
					b.Fatalf("%s: %v", name, err)
				}
				latencies[name] = append(latencies[name], time.Since(began))
			}

			for b.Loop() {
				tracker.AddValue("node-0", 1)
				measure("add+estimate", estimate)
				measure("estimate", estimate)
				measure("week", func() error {
					now := time.Now()
					_, err := c.Query(b.Context(), window.Query{Metric: "values", Span: window.Between(now.AddDate(0, 0, -7), now)})
					return err
				})
				measure("bare", func() error { return errors.Join(request(), request()) })
			}

			for range 21 {
				for n := range agedNodes {
					tracker.AddValue(fmt.Sprint("node-", n), 1)
				}
				measure("unsent", estimate)
			}

			b.ReportMetric(0, "ns/op")
			for name, list := range latencies {
				slices.Sort(list)
				b.ReportMetric(1000*list[len(list)/2].Seconds(), name+"-ms")
			}
		})
	}
}

// addAgedHistory adds values of all 10,000 nodes for today. Each past day gets 4,000 values of 100 nodes in turn,
// because loading all nodes would take too long.
func addAgedHistory(b *testing.B, c *client.Client, days int) {
	const valuesPerNode = 40
	load, err := c.Load(b.Context(), [16]byte{1}, client.LoadOptions{})
	if err != nil {
		b.Fatal(err)
	}

	var count uint64
	rng := rand.New(rand.NewPCG(1, 1))
	now := time.Now().UTC()
	for age := days - 1; age >= 0; age-- {
		stride := 100
		if age == 0 {
			stride = 1
		}

		at := now.AddDate(0, 0, -age)
		for n := age % stride; n < agedNodes; n += stride {
			node := fmt.Sprint("node-", n)
			count += valuesPerNode
			for range valuesPerNode {
				if err := load.AddInt(b.Context(), "values", node, at, int64(20_000*math.Exp(1.5*rng.NormFloat64()))); err != nil {
					b.Fatal(err)
				}
			}
		}
	}
	if err := load.Finish(b.Context()); err != nil {
		b.Fatal(err)
	}

	if a, err := c.Query(b.Context(), window.Query{Metric: "values"}); err != nil || a.Count() != count {
		b.Fatalf("Query = %d values, %v; want %d", a.Count(), err, count)
	}
}
