package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// Without addresses, the tracker works within this process. Here it estimates one median over
// thousands of nodes with very different volumes, magnitudes and signs.
func ExampleNewMedianTracker() {
	tracker, err := client.NewMedianTracker()
	if err != nil {
		log.Fatal(err)
	}
	defer tracker.Close()

	var all []int64
	for node := range 5000 {
		id := fmt.Sprintf("node-%d", node)
		for i := range 1 + 20_000/(node+1) { // node 0 adds the most values
			value := int64(node*node/10+i%97) * int64(1-node%5/4*2) // every fifth node has negative values
			tracker.AddValue(id, value)
			all = append(all, value)
		}
	}

	slices.Sort(all)
	exact := float64(all[(len(all)-1)/2]+all[len(all)/2]) / 2
	estimate := tracker.EstimateMedian()
	fmt.Println("within 0.5 %:", math.Abs(estimate-exact) <= 0.005*math.Abs(exact))
	// Output: within 0.5 %: true
}

// With addresses, all processes that use the cluster share one median. Only sketches are sent over
// the network.
func ExampleNewMedianTracker_cluster() {
	addr, stop := startServer()
	defer stop()

	tracker, err := client.NewMedianTracker(addr) // in production, list all members
	if err != nil {
		log.Fatal(err)
	}
	defer tracker.Close()
	tracker.AddValue("web-1", 12)
	tracker.AddValue("web-2", 15)
	tracker.AddValue("web-2", 900)
	fmt.Println(tracker.EstimateMedian())

	result, err := tracker.Median(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	median, _ := result.Median()
	fmt.Println(median.Lower, median.Upper, result.Count())
	// Output:
	// 15
	// 15 15 3
}

func ExampleMedianTracker_EstimateMedian() {
	tracker, err := client.NewMedianTracker()
	if err != nil {
		log.Fatal(err)
	}
	defer tracker.Close()
	fmt.Println(tracker.EstimateMedian(), tracker.Err()) // no values, and no failure

	tracker.AddValue("web-1", 12)
	tracker.AddValue("web-2", 15)
	fmt.Println(tracker.EstimateMedian())
	// Output:
	// NaN <nil>
	// 13.5
}

func ExampleClient() {
	addr, stop := startServer()
	defer stop()
	ctx := context.Background()

	c, err := client.New([]string{addr}, client.Options{
		OnDrop: func(d client.Dropped) { log.Printf("%d values of %s lost: %v", d.Values, d.Metric, d.Err) },
	})
	if err != nil {
		log.Fatal(err)
	}
	rec := c.Recorder("web-17", client.RecorderOptions{FlushEvery: 10 * time.Second})
	latency := rec.Metric("latency_us")
	for v := range int64(1001) {
		latency.AddInt(v)
	}
	if err := rec.Flush(ctx); err != nil {
		log.Fatal(err)
	}

	result, err := c.Query(ctx, window.Query{
		Metric: "latency_us", Span: window.Last(time.Hour), Quantiles: []float64{0, 0.5, 0.99},
	})
	if err != nil {
		log.Fatal(err)
	}
	for _, e := range result.Results[0].Estimates {
		fmt.Printf("q=%v in [%v, %v]\n", e.Q, e.Lower, e.Upper)
	}

	_, err = c.Query(ctx, window.Query{Metric: "latency_us", Span: window.Between(time.Unix(0, 0), time.Unix(60, 0))})
	fmt.Println(errors.Is(err, client.ErrNoData))

	if err := c.Close(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// q=0 in [0, 0]
	// q=0.5 in [499, 501]
	// q=0.99 in [986, 991]
	// true
}

// Err reports every rejected value, even if the Add method returns no error.
func ExampleRecorder_Err() {
	c, err := client.New([]string{"127.0.0.1:1"}, client.Options{}) // no cluster listens here
	if err != nil {
		log.Fatal(err)
	}
	rec := c.Recorder("web-17", client.RecorderOptions{})
	rec.AddInt("no such name!", 1)
	err = rec.Add("latency_us", math.NaN())
	fmt.Println(errors.Is(err, client.ErrNotFinite))
	fmt.Println(rec.Err())
	if err := c.Close(context.Background()); err != nil {
		fmt.Println("closed")
	}
	// Output:
	// true
	// refused 1 value: metric: unexpected " " after the name; a name consists of letters, digits, _ and : (bad_metric)
	// refused 1 value: value: NaN is not a finite number (not_finite)
	// closed
}

// With a spool, unacknowledged values survive a restart. Here the cluster is down for the whole
// life of the first client, and a second client delivers its values.
func ExampleRecorderOptions_spool() {
	dir, err := os.MkdirTemp("", "dmt-spool")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	ctx := context.Background()

	down, stop := startServer()
	stop()
	first, err := client.New([]string{down}, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	rec := first.Recorder("web-17", client.RecorderOptions{Spool: dir})
	rec.AddInts("latency_us", []int64{12, 15, 900})
	soon, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	var unsent *client.UnsentError
	if err := first.Close(soon); errors.As(err, &unsent) {
		fmt.Println("not sent:", unsent.Values, "in the spool:", unsent.Spooled)
	}

	addr, stop := startServer()
	defer stop()
	second, err := client.New([]string{addr}, client.Options{Spool: dir})
	if err != nil {
		log.Fatal(err)
	}
	if err := second.Flush(ctx); err != nil {
		log.Fatal(err)
	}
	result, err := second.Query(ctx, window.Query{Metric: "latency_us"})
	if err != nil {
		log.Fatal(err)
	}
	median, _ := result.Median()
	fmt.Println(median.Value, result.Count())
	if err := second.Close(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// not sent: 3 in the spool: 3
	// 15 3
}

// In a very hot loop, give each goroutine its own Local.
func ExampleLocal() {
	c, err := client.New([]string{"127.0.0.1:1"}, client.Options{}) // no cluster listens here
	if err != nil {
		log.Fatal(err)
	}
	latency := c.Recorder("web-17", client.RecorderOptions{}).Metric("latency_us")
	var workers sync.WaitGroup
	for range 4 {
		workers.Go(func() {
			l := latency.Local()
			defer l.Close()
			for v := range int64(1000) {
				l.AddInt(v)
			}
		})
	}
	workers.Wait()
	fmt.Println(c.Stats().Values)
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	if err := c.Close(ended); err != nil {
		fmt.Println("closed before it was sent")
	}
	// Output:
	// 4000
	// closed before it was sent
}
