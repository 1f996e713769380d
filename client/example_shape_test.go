package client_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// One query can return more than quantiles: here the number of values up to a threshold, the mean,
// a trimmed mean and a histogram. All come from one merged sketch.
func ExampleClient_Query_shape() {
	addr, stop := startServer()
	defer stop()
	ctx := context.Background()

	c, err := client.New([]string{addr}, client.Options{})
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
		Metric: "latency_us",
		Counts: []window.Range{window.AtMost(sketch.Int(900).Real())},
		Stats:  []window.Stat{{Kind: window.Mean}, {Kind: window.Trimmed, From: sketch.Whole / 10, To: sketch.Whole - sketch.Whole/10}},
		Edges:  []sketch.Number{sketch.Int(0), sketch.Int(100), sketch.Int(1000)},
	})
	if err != nil {
		log.Fatal(err)
	}
	r := result.Results[0]
	fmt.Printf("at most 900: %d to %d of %d\n", r.Counts[0].Lower, r.Counts[0].Upper, r.Count)
	for _, s := range r.Stats {
		fmt.Printf("%v in [%v, %v]\n", s.Stat, s.Lower, s.Upper)
	}
	for i, b := range r.Histogram.Counts {
		fmt.Printf("bin %d: %d, certainly %d to %d\n", i, b.Value, b.Lower, b.Upper)
	}
	if err := c.Close(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// at most 900: 900 to 905 of 1001
	// mean in [500, 500]
	// trimmed:0.1:0.9 in [499.746003996004, 500.2547452547453]
	// bin 0: 0, certainly 0 to 0
	// bin 1: 100, certainly 100 to 100
	// bin 2: 899, certainly 897 to 900
	// bin 3: 2, certainly 1 to 4
}
