package raftfsm

import (
	"errors"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// The older values would stay in the fleet rows, although the request was for all time.
func TestDelete_OfAllTimeFailsOnceNodeRowsHaveExpired(t *testing.T) {
	testenv.Long(t)
	tiers := func(o *Options) { o.Tiers = window.Tiers{{Width: 10, KeepNode: 3600}, {Width: 60, KeepNode: 7200}} }
	inBubble(t, 1, tiers, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		var metric window.Metric
		for i, node := range []string{"early", "late", "stays"} {
			b := testBatch(t, byte(1+i), 1, node, 1)
			b.Deltas[0].Start = window.Minute.Floor(n.Now().Unix())
			metric = window.Metric(b.Deltas[0].Metric)
			c.ingest(b)
		}

		if done, err := n.Delete(t.Context(), Delete{Metric: metric, Nodes: []string{"early"}}); err != nil || done.Values != 1 {
			t.Errorf("Delete within the retention = %+v, %v; want 1 value", done, err)
		}

		time.Sleep(3 * time.Hour)
		if done, err := n.Delete(t.Context(), Delete{Metric: metric, Nodes: []string{"late"}}); !errors.As(err, new(*window.InputError)) {
			t.Errorf("Delete after the retention = %+v, %v; want an InputError", done, err)
		}
	})
}
