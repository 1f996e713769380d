package slo_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// recordedCluster keeps the results of its last query.
type recordedCluster struct {
	*client.Client
	results []window.Result
}

func (c *recordedCluster) Query(ctx context.Context, q window.Query, o clienthook.QueryOptions) (window.Answer, error) {
	a, err := clienthook.Of(c.Client).Query(ctx, q, o)
	c.results = a.Results
	return a, err
}

func TestFindCoverage_GetsOneResultForEachRunOfDays(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		midnight := func(day int) int64 { return time.Date(2026, time.February, day, 0, 0, 0, 0, time.UTC).Unix() }
		cluster := startCluster(t, raftfsm.Options{Tiers: window.StandardTiers()})
		for _, day := range []int{12, 13, 16, 19, 28} { // the 16th is a Monday, and the 28th a Saturday
			addAt(t, cluster, "lat", "web-1", midnight(day), 1)
		}
		want := []window.Span{{From: midnight(12), To: midnight(17)}, {From: midnight(19), To: midnight(20)}}
		isRun := func(r window.Result, s window.Span) bool { return r.Span == s && r.Count == 0 && r.Estimates == nil }

		for _, address := range []string{cluster.Addr(0), startGateway(t, cluster)} {
			c := &recordedCluster{Client: connectTo(t, address)}
			for _, byNode := range []bool{false, true} {
				q := window.Query{Metric: "lat", Period: "2026-02", Hours: []string{"Mon-Fri"}, ByNode: byNode}
				a, err := c.Client.Query(t.Context(), q)
				if err != nil {
					t.Fatal(err)
				}

				coverage, err := slo.FindCoverage(t.Context(), c, q, a, time.Now())
				if err != nil || coverage.IsUpperBound || !slices.EqualFunc(c.results, want, isRun) {
					t.Errorf("the coverage of %+v at %s reads %+v with the error %v, want the runs %v", q, address, c.results, err, want)
				}
			}
		}
	})
}

func TestWithout_LeavesOutTheMissingClustersOfARequest(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startCluster(t, raftfsm.Options{}), startCluster(t, raftfsm.Options{})
		addAt(t, a, "lat", "web-1", time.Now().Unix()-60, 10)
		addAt(t, b, "lat", "web-2", time.Now().Unix()-60, 20, 30)

		c, err := client.New([]string{startGateway(t, a, b)}, client.Options{
			HTTPClient: newHTTPClient(),
			OnPartial:  func([]string) {},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(t.Context())

		q := window.Query{Metric: "lat"}
		got, err := slo.Without(clienthook.Of(c), []string{"c1"}).Query(t.Context(), q, clienthook.QueryOptions{})
		if err != nil || got.Count() != 1 || !slices.Equal(got.MissingClusters, []string{"c1"}) {
			t.Errorf("got %d values without %v, and the error %v; want 1 without c1", got.Count(), got.MissingClusters, err)
		}
		if _, err := slo.Without(clienthook.Of(c), []string{"c0", "c1"}).Query(t.Context(), q, clienthook.QueryOptions{}); !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("a query without any cluster gives %v, want %v", err, client.ErrUnavailable)
		}
	})
}
