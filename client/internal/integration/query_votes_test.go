package integration

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A busy node dominates the median only while every value has an equal vote.
func TestVotes_ThroughACluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1).Client()
		for node, values := range map[string][]int64{"busy": {90, 90, 90, 90, 90, 90, 90, 90}, "a": {1}, "b": {2, 3, 4}} {
			if _, err := c.AddValues(t.Context(), "m", node, values, nil, ""); err != nil {
				t.Fatal(err)
			}
		}
		f := func(want int64, q window.Query) {
			t.Helper()
			q.Metric = "m"
			a, err := c.Query(t.Context(), q)
			if median, _ := a.Median(); err != nil || median.Value != sketch.Int(want) || !median.Exact {
				t.Errorf("Query(%+v) = %+v, %v, want %d", q, a, err, want)
			}
			for u, err := range c.Watch(t.Context(), q, client.WatchOptions{Every: 100 * time.Millisecond}) {
				if median, _ := u.Answer.Median(); err != nil || median.Value != sketch.Int(want) {
					t.Errorf("Watch(%+v) = %+v, %v, want %d", q, u, err, want)
				}
				break
			}
		}
		f(90, window.Query{})
		f(3, window.Query{Vote: window.PerNode})
		f(90, window.Query{MaxShare: sketch.Whole / 10 * 9})
		f(4, window.Query{MaxShare: sketch.Whole / 10 * 4})
		var refused *client.RefusedError
		if _, err := c.Query(t.Context(), window.Query{Metric: "m", Vote: window.PerNode, ByNode: true}); !errors.As(err, &refused) || refused.Field != "vote" {
			t.Errorf("by node: %v", err)
		}
	})
}
