package integration

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/window"
)

// A watch fails over when its member is lost, and eventually sees all values.
func TestWatch_FailsOver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		c := cluster.Client()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		add := func(v int64) {
			if _, err := c.AddValues(ctx, "m", "a", []int64{v}, nil, ""); err != nil {
				t.Error(err)
			}
		}
		add(0)
		const values = 12
		var index, count uint64
		killed := cluster.Leader()
		clienthook.Of(c).BeginWith(cluster.Addr(killed))
		for u, err := range c.Watch(ctx, window.Query{Metric: "m"}, client.WatchOptions{Every: 100 * time.Millisecond}) {
			if err != nil {
				t.Fatalf("after %d of %d: %v", count, values, err)
			}
			n := u.Answer.Count()
			if u.AppliedIndex < index || n <= count {
				t.Errorf("index %d with %d values after %d with %d", u.AppliedIndex, n, index, count)
			}
			index, count = u.AppliedIndex, n
			switch count {
			case values:
				return
			case 3:
				cluster.Kill(killed)
			case 6:
				cluster.Restart(killed)
				cluster.Stop((killed + 1) % 3)
			}
			add(int64(count))
		}
	})
}

func TestWatch_Ends(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := cluster.Client()
		watch := func(ctx context.Context, q window.Query, o client.WatchOptions) error {
			for _, err := range c.Watch(ctx, q, o) {
				return err
			}
			return nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if err := watch(ctx, window.Query{Metric: "unknown"}, client.WatchOptions{}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a watch of an unknown metric ends with %v, want the end of its context", err)
		}
		var refused *client.RefusedError
		if err := watch(t.Context(), window.Query{Metric: "m", Step: 7 * time.Second}, client.WatchOptions{}); !errors.As(err, &refused) || refused.Field != "step" {
			t.Errorf("a step that the cluster rejects: %v", err)
		}
		if err := watch(t.Context(), window.Query{Metric: "m"}, client.WatchOptions{Every: time.Microsecond}); !errors.As(err, &refused) || refused.Field != "every" {
			t.Errorf("Every below the minimum: %v", err)
		}
		closing := make(chan error)
		go func() { closing <- watch(t.Context(), window.Query{Metric: "m"}, client.WatchOptions{}) }()
		if err := c.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := <-closing; !errors.Is(err, client.ErrClosed) {
			t.Errorf("a watch of a closed client ends with %v, want ErrClosed", err)
		}
	})
}
