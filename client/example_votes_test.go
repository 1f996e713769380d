package client_test

import (
	"context"
	"fmt"
	"log"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// A busy node dominates the median of all values. With one vote per node, it has only a third of
// the weight.
func ExampleClient_Query_votes() {
	addr, stop := startServer()
	defer stop()
	ctx := context.Background()

	c, err := client.New([]string{addr}, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	for node, latencies := range map[string][]int64{"web-1": {90, 91, 92, 93, 94, 95}, "web-2": {10}, "web-3": {11, 12}} {
		if _, err := c.AddValues(ctx, "latency_ms", node, latencies, nil, ""); err != nil {
			log.Fatal(err)
		}
	}
	result, err := c.Query(ctx, window.Query{Metric: "latency_ms", Vote: window.PerNode})
	if err != nil {
		log.Fatal(err)
	}
	r := result.Results[0]
	fmt.Printf("median of nodes %v, of values %v\n", r.Estimates[0].Value, r.Votes.Pooled[0].Value)
	fmt.Printf("%s has %.0f %% of the values and %.0f %% of the votes\n", r.Votes.Node, 100*r.Votes.ValueShare, 100*r.Votes.VoteShare)
	if err := c.Close(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// median of nodes 11.5, of values 91
	// web-1 has 67 % of the values and 33 % of the votes
}
