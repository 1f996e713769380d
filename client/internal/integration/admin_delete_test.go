package integration

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// A delete sent to any member is visible on all members, and reports the deleted values.
func TestClient_Delete(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		c := cluster.Client()
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		add := func(metric, node string, values ...int64) {
			t.Helper()
			if _, err := c.AddValues(ctx, metric, node, values, nil, ""); err != nil {
				t.Fatal(err)
			}
		}
		add("latency", "good", 10, 20, 30)
		add("latency", "bad", 9000)
		add("scratch", "good", 1)
		for i, addr := range cluster.Addrs() {
			one := clientAt(t, addr)
			want := uint64(0)
			if i == 0 {
				want = 1
			}
			done, err := one.Delete(ctx, client.Deletion{Metric: "latency", Nodes: []string{"bad"}, Span: window.Last(time.Hour)})
			if err != nil || done.Values != want || done.Rows != want || done.Lost != nil || done.From.IsZero() || done.AppliedIndex == 0 {
				t.Errorf("Delete at member %d = %+v, %v, want %d values", i, done, err, want)
			}
			a, err := one.Query(ctx, window.Query{Metric: "latency"})
			if m, ok := a.Median(); err != nil || !ok || a.Count() != 3 || m.Value.Float64() != 20 {
				t.Errorf("Query at member %d = %+v, %v", i, a, err)
			}
		}
		if _, err := c.Delete(ctx, client.Deletion{Metric: "scratch"}); err != nil {
			t.Errorf("Delete of a metric = %v", err)
		}
		if _, err := c.Query(ctx, window.Query{Metric: "scratch"}); !errors.Is(err, client.ErrUnknownMetric) {
			t.Errorf("Query of a deleted metric = %v", err)
		}
		var refused *client.RefusedError
		now := time.Now().Truncate(10 * time.Second)
		_, err := c.Delete(ctx, client.Deletion{Metric: "latency", Span: window.Between(now.Add(-55*time.Second), now)})
		if !errors.As(err, &refused) || refused.Reason != window.ReasonNotAligned || refused.Field != "from" || refused.Limit == "" {
			t.Errorf("Delete of a span that cuts a bucket = %v, want not_aligned with the span that can be deleted", err)
		}
		if _, err := c.Delete(ctx, client.Deletion{Metric: "no metric"}); !errors.As(err, &refused) {
			t.Errorf("Delete of no metric = %v", err)
		}
	})
}
