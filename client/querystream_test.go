package client_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/window"
)

// crowd is a cluster that has a value of each of so many nodes.
func crowd(t *testing.T, members, nodes int) *clustertest.Cluster {
	t.Helper()
	cluster := startCluster(t, members)
	c := cluster.Client()
	for n := range nodes {
		rec := c.Recorder(fmt.Sprintf("node-%d", n), client.RecorderOptions{})
		rec.AddIntAt("m", time.Unix(1000, 0), int64(n))
	}
	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	return cluster
}

// large is a question whose answer fits into no buffer on the way: 20 MB for 2,000
// nodes.
func large() window.Query {
	q := window.Query{Metric: "m", ByNode: true}
	for i := range 200 {
		q.Quantiles = append(q.Quantiles, float64(i)/200)
	}
	return q
}

// at returns a client of one member alone.
func at(t *testing.T, addr string) *client.Client {
	t.Helper()
	c, err := client.New([]string{addr}, client.Options{HTTPClient: inMemoryHTTP()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func TestQueryStream_EqualsQuery(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := crowd(t, 3, 300)
		for i := range cluster.Len() {
			c := at(t, cluster.Addr(i))
			for _, q := range []window.Query{
				large(), {Metric: "m", ByNode: true, Nodes: []string{"node-1*"}, Step: time.Minute}, {Metric: "m"}, {Metric: "m", Step: time.Minute},
			} {
				want, err := c.Query(t.Context(), q)
				if err != nil {
					t.Fatal(err)
				}
				var got window.Answer
				parts := 0
				for part, err := range c.QueryStream(t.Context(), q) {
					if err != nil {
						t.Fatal(err)
					}
					parts++
					part.Results = append(got.Results, part.Results...)
					got = part
				}
				got.AppliedIndex = want.AppliedIndex // a tick may have come between
				if !reflect.DeepEqual(got, want) {
					t.Errorf("member %d, %d parts: %d results differ from the %d of Query", i, parts, len(got.Results), len(want.Results))
				}
				if len(q.Quantiles) == 200 && parts < 50 {
					t.Errorf("%d parts", parts)
				}
			}
		}
	})
}

// An answer whose member is lost ends with an error, and whoever leaves ends the
// work for him.
func TestQueryStream_IsNeverTakenForWholeWhenItIsNot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const nodes = 2000
		cluster := crowd(t, 3, nodes)
		asked := cluster.Follower()
		c := at(t, cluster.Addr(asked))
		read := func(ctx context.Context, leave func()) (results int, last error) {
			for part, err := range c.QueryStream(ctx, large()) {
				if last = err; err != nil {
					continue
				}
				if results == 0 && len(part.Results) > 0 {
					leave()
				}
				results += len(part.Results)
			}
			return results, last
		}
		views := func() int { return cluster.Server(asked).Node().Store().Stats().Views }

		for range c.QueryStream(t.Context(), large()) {
			break
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if n, err := read(ctx, cancel); n >= nodes || !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled: %d results, %v", n, err)
		}
		for until := time.Now().Add(time.Minute); views() > 0; time.Sleep(time.Millisecond) {
			if time.Now().After(until) {
				t.Fatalf("%d transactions stay open", views())
			}
		}
		n, err := read(t.Context(), func() { cluster.Kill(asked) })
		if n >= nodes || !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("killed: %d results, %v, want ErrUnavailable", n, err)
		}
	})
}

func TestQueryStream_TypedErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := crowd(t, 1, 1)
		c := cluster.Client()
		f := func(q window.Query, parts int, want func(error) bool) {
			t.Helper()
			got := 0
			var last error
			for _, err := range c.QueryStream(t.Context(), q) {
				if last = err; err == nil {
					got++
				}
			}
			if got != parts || !want(last) {
				t.Errorf("QueryStream(%+v): %d parts, then %v", q, got, last)
			}
		}
		is := func(want error) func(error) bool { return func(err error) bool { return errors.Is(err, want) } }
		refused := func(field string) func(error) bool {
			return func(err error) bool {
				e := (*client.RefusedError)(nil)
				return errors.As(err, &e) && e.Field == field
			}
		}
		f(window.Query{Metric: "x", ByNode: true}, 0, is(client.ErrUnknownMetric))
		f(window.Query{Metric: "m", ByNode: true, Span: window.Last(time.Hour)}, 1, is(client.ErrNoData))
		f(window.Query{Metric: "m", Span: window.Last(time.Hour)}, 1, is(client.ErrNoData))
		f(window.Query{Metric: "no good"}, 0, refused("metric"))
		f(window.Query{Metric: "m", Step: 7 * time.Second}, 0, refused("step")) // which only the cluster knows
		if err := c.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		f(window.Query{Metric: "m"}, 0, is(client.ErrClosed))
	})
}
