package client_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// startClient returns a client of a new cluster, and a function that stops both.
func startClient() (*client.Client, func()) {
	addr, stop := startServer()
	c, err := client.New([]string{addr}, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	return c, func() {
		if err := c.Close(context.Background()); err != nil {
			log.Fatal(err)
		}
		stop()
	}
}

// A client's tracker has a metric of your choice, which the client can query for any window.
func ExampleClient_MedianTracker() {
	c, stop := startClient()
	defer stop()

	tracker := c.MedianTracker("latency_us")
	tracker.AddValue("web-1", 12)
	tracker.AddValue("web-2", 15)
	tracker.AddValue("web-2", 17)
	fmt.Println("all:", tracker.EstimateMedian())

	answer, err := c.Query(context.Background(), window.Query{Metric: "latency_us", Span: window.Last(time.Hour), ByNode: true})
	if err != nil {
		log.Fatal(err)
	}
	for _, r := range answer.Results {
		fmt.Printf("%s: %v\n", r.Node, r.Estimates[0].Value)
	}
	// Output:
	// all: 15
	// web-1: 12
	// web-2: 16
}

// This query has a median for each route and hour. A step without values has no result.
func ExampleClient_Query() {
	c, stop := startClient()
	defer stop()
	ctx := context.Background()

	yesterday := time.Now().Add(-24 * time.Hour).Truncate(24 * time.Hour)
	rec := c.Recorder("web-1", client.RecorderOptions{})
	rec.AddIntAt(`latency_us{route="/cart"}`, yesterday, 20)
	rec.AddIntAt(`latency_us{route="/pay"}`, yesterday, 90)
	rec.AddIntAt(`latency_us{route="/pay"}`, yesterday.Add(2*time.Hour), 150)
	if err := c.Flush(ctx); err != nil {
		log.Fatal(err)
	}

	answer, err := c.Query(ctx, window.Query{
		Metric:  "latency_us",
		GroupBy: []string{"route"},
		Span:    window.Between(yesterday, yesterday.Add(3*time.Hour)),
		Step:    time.Hour,
	})
	if err != nil {
		log.Fatal(err)
	}
	for _, r := range answer.Results {
		fmt.Println(r.Labels[0].Value, time.Unix(r.Span.From, 0).UTC().Format("15:04"), r.Estimates[0].Value)
	}
	// Output:
	// /cart 00:00 20
	// /pay 00:00 90
	// /pay 02:00 150
}

// This loop waits until the median of the last hour is certainly above 100.
func ExampleClient_Watch() {
	c, stop := startClient()
	defer stop()

	rec := c.Recorder("web-1", client.RecorderOptions{FlushEvery: 100 * time.Millisecond})
	rec.AddInt("latency_us", 120)

	q := window.Query{Metric: "latency_us", Span: window.Last(time.Hour)}
	for update, err := range c.Watch(context.Background(), q, client.WatchOptions{}) {
		if err != nil {
			log.Fatal(err)
		}
		if median, ok := update.Median(); ok && median.Lower.Float64() > 100 {
			fmt.Println("too slow:", median.Value)
			break
		}
	}
	// Output: too slow: 120
}
