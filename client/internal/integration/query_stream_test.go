package integration

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// startClusterWithNodes starts a cluster that holds one value for each of the given number of
// nodes.
func startClusterWithNodes(t *testing.T, members, nodes int) *clustertest.Cluster {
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

// largeQuery returns a query whose result exceeds all network buffers: 20 MB for 2,000 nodes.
func largeQuery() window.Query {
	q := window.Query{Metric: "m", ByNode: true}
	for i := range 200 {
		q.Quantiles = append(q.Quantiles, float64(i)/200)
	}
	return q
}

// clientAt returns a client with a single address.
func clientAt(t *testing.T, addr string) *client.Client {
	t.Helper()
	c, err := client.New([]string{addr}, client.Options{HTTPClient: inMemoryHTTP()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func TestQueryStream_EqualsQuery(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startClusterWithNodes(t, testenv.Rounds(2, 3), 300)
		for i := range cluster.Len() {
			c := clientAt(t, cluster.Addr(i))
			for _, q := range []window.Query{
				largeQuery(), {Metric: "m", ByNode: true, Nodes: []string{"node-1*"}, Step: time.Minute}, {Metric: "m"}, {Metric: "m", Step: time.Minute},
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
				got.AppliedIndex = want.AppliedIndex // a tick may have been applied between the two queries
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

// A stream whose member is lost ends with an error, and a consumer that stops early cancels the
// query on the member.
func TestQueryStream_ReportsTruncation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const nodes = 2000
		cluster := startClusterWithNodes(t, 3, nodes)
		queried := cluster.Follower()
		c := clientAt(t, cluster.Addr(queried))
		read := func(ctx context.Context, leave func()) (results int, last error) {
			for part, err := range c.QueryStream(ctx, largeQuery()) {
				last = err
				if err != nil {
					continue
				}
				if results == 0 && len(part.Results) > 0 {
					leave()
				}
				results += len(part.Results)
			}
			return results, last
		}
		views := func() int { return cluster.Server(queried).Node().Store().Stats().Views }

		for range c.QueryStream(t.Context(), largeQuery()) {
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
		n, err := read(t.Context(), func() { cluster.Kill(queried) })
		if n >= nodes || !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("killed: %d results, %v, want ErrUnavailable", n, err)
		}
	})
}

func TestQueryStream_TypedErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startClusterWithNodes(t, 1, 1)
		c := cluster.Client()
		f := func(q window.Query, parts int, want func(error) bool) {
			t.Helper()
			got := 0
			var last error
			for _, err := range c.QueryStream(t.Context(), q) {
				last = err
				if err == nil {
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
		// only the cluster can reject this step
		f(window.Query{Metric: "m", Step: 7 * time.Second}, 0, refused("step"))
		if err := c.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		f(window.Query{Metric: "m"}, 0, is(client.ErrClosed))
	})
}

func TestNodesStream_EqualsNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startClusterWithNodes(t, 1, 2500)
		c := clientAt(t, cluster.Addr(0))
		want, err := c.Nodes(t.Context(), "m", window.Linearizable)
		if err != nil || len(want) != 2500 {
			t.Fatalf("Nodes = %d nodes, %v", len(want), err)
		}
		var got []client.NodeInfo
		parts := 0
		for part, err := range c.NodesStream(t.Context(), "m", window.Linearizable) {
			if err != nil {
				t.Fatal(err)
			}
			got, parts = append(got, part...), parts+1
		}
		if !slices.Equal(got, want) || parts != 3 {
			t.Errorf("%d nodes in %d parts differ from the %d of Nodes", len(got), parts, len(want))
		}
		for _, err := range c.NodesStream(t.Context(), "none", window.Linearizable) {
			if !errors.Is(err, window.ErrUnknownMetric) {
				t.Errorf("NodesStream of an unknown metric = %v, want ErrUnknownMetric", err)
			}
		}
	})
}
