package client

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// fakeGateway is a gateway whose cluster "us" hangs.
type fakeGateway struct {
	*fakeCluster
	contacted []string // StatusRequest.clusters of each request
	watches   int
}

var errClusterDown = api.Error(connect.CodeUnavailable, api.Detail(api.ReasonClusterUnavailable, "", "us"), "cluster us is silent")

// respond returns the response that build makes for a partial request. Any other request fails after 4 s.
func respond[R any](ctx context.Context, partial bool, build func(missing *structpb.ListValue) *R) (*R, error) {
	if partial {
		return build(api.StringsToProto([]string{"us"})), nil
	}
	select {
	case <-time.After(4 * time.Second):
		return nil, errClusterDown
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (*fakeGateway) Query(ctx context.Context, r *dmtv1.QueryRequest) (*dmtv1.QueryResponse, error) {
	return respond(ctx, r.GetPartial(), func(missing *structpb.ListValue) *dmtv1.QueryResponse {
		return api.AnswerToProto(window.Answer{Metric: "m", Span: window.Span{To: 10}, MissingClusters: api.StringsFromProto(missing)})
	})
}

func (*fakeGateway) Metrics(ctx context.Context, r *dmtv1.MetricsRequest) (*dmtv1.MetricsResponse, error) {
	return respond(ctx, r.GetPartial(), func(missing *structpb.ListValue) *dmtv1.MetricsResponse {
		return &dmtv1.MetricsResponse{MissingClusters: missing}
	})
}

func (*fakeGateway) NodesStream(
	ctx context.Context, r *dmtv1.NodesRequest, s *connect.ServerStream[dmtv1.NodesResponse],
) error {
	res, err := respond(ctx, r.GetPartial(), func(missing *structpb.ListValue) *dmtv1.NodesResponse {
		return &dmtv1.NodesResponse{AppliedIndex: 1, MissingClusters: missing}
	})
	if err != nil {
		return err
	}
	return s.Send(res)
}

// Watch fails three times, and then sends a result.
func (g *fakeGateway) Watch(_ context.Context, _ *dmtv1.WatchRequest, s *connect.ServerStream[dmtv1.WatchResponse]) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.watches++; g.watches <= 3 {
		return errClusterDown
	}
	return s.Send(&dmtv1.WatchResponse{Answer: api.AnswerToProto(window.Answer{Metric: "m", Span: window.Span{To: 10}})})
}

func (g *fakeGateway) Status(ctx context.Context, r *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	res, err := g.fakeCluster.Status(ctx, r)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.contacted = append(g.contacted, r.GetClusters())
	res.Gateway = &dmtv1.GatewayStatus{Clusters: []*dmtv1.ClusterStatus{
		{Name: "eu", Writes: true, State: api.ClusterOK, Status: &dmtv1.StatusResponse{ClusterId: "c1"}},
		{Name: "us", Addresses: []string{"us:1"}, State: api.ClusterUnavailable, Error: "silent"},
	}}
	return res, err
}

func newGatewayClient(t *testing.T, o Options) (*Client, *fakeGateway) {
	t.Helper()
	o.Logger = slog.New(slog.DiscardHandler)
	c, f, network := newTestClient(t, o)
	g := &fakeGateway{fakeCluster: f}
	for _, host := range []string{"a:1", "b:1", "c:1"} {
		network.serve(host, g)
	}
	return c, g
}

func TestGateway_PartialOnlyOnRequest(t *testing.T) {
	reads := map[string]func(context.Context, *Client) error{
		"Query": func(ctx context.Context, c *Client) error {
			_, err := c.Query(ctx, window.Query{Metric: "m"})
			return err
		},
		"Median": func(ctx context.Context, c *Client) error {
			_, err := c.MedianTracker("m").Median(ctx)
			return err
		},
		"Metrics": func(ctx context.Context, c *Client) error {
			_, err := c.Metrics(ctx, window.Linearizable)
			return err
		},
		"NodesStream": func(ctx context.Context, c *Client) (err error) {
			for _, failure := range c.NodesStream(ctx, "m", window.Linearizable) {
				err = failure
			}
			return err
		},
	}
	for name, read := range reads {
		synctest.Test(t, func(t *testing.T) {
			var missing []string
			c, _ := newGatewayClient(t, Options{OnPartial: func(names []string) { missing = append(missing, names...) }})
			if err := read(t.Context(), c); err != nil && !errors.Is(err, ErrNoData) || !slices.Equal(missing, []string{"us"}) {
				t.Errorf("%s with OnPartial = %v, missing %q; want one call with us", name, err, missing)
			}
			c, _ = newGatewayClient(t, Options{})
			ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second) // ends during the second attempt
			defer cancel()
			if err := read(ctx, c); !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "cluster us is silent") {
				t.Errorf("%s = %v, want ErrUnavailable with the name of the cluster", name, err)
			}
		})
	}
}

func TestGateway_OnlyStatusContactsAllClusters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, g := newGatewayClient(t, Options{})
		if err := c.Reach(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.MedianTracker("m").AddValue("n", 1)
		flush(t, c)
		st, err := c.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if want := []string{"none", "writes", "all"}; !slices.Equal(g.contacted, want) {
			t.Errorf("Reach, Flush and Status contact %q, want %q", g.contacted, want)
		}
		us := ClusterStatus{Name: "us", Addresses: []string{"us:1"}, State: ClusterUnavailable, Error: "silent"}
		if len(st.Clusters) != 2 || !st.Clusters[0].Writes || st.Clusters[0].Status.ClusterID != "c1" ||
			!reflect.DeepEqual(st.Clusters[1], us) {
			t.Errorf("Status lists %+v, want eu with its status, and %+v", st.Clusters, us)
		}
	})
}

func TestGateway_WritersNameTheUnavailableCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, g := newGatewayClient(t, Options{})
		g.id = ""
		c.MedianTracker("m").AddValue("n", 1)
		load := func(ctx context.Context) error {
			_, err := c.Load(ctx, [16]byte{1}, LoadOptions{})
			return err
		}
		for name, write := range map[string]func(context.Context) error{"Flush": c.Flush, "Load": load} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if d, _ := api.FromError(write(ctx)); d.GetReason() != api.ReasonClusterUnavailable || d.GetLimit() != "eu" {
				t.Errorf("%s fails with %v, want cluster_unavailable for eu", name, d)
			}
			cancel()
		}
	})
}

func TestGateway_WatchReportsAnOutageOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var events []error
		c, _ := newGatewayClient(t, Options{OnWatchOutage: func(err error) { events = append(events, err) }})
		for _, err := range c.Watch(t.Context(), window.Query{Metric: "m"}, WatchOptions{}) {
			if err != nil {
				t.Fatal(err)
			}
			break
		}
		if len(events) != 2 || events[0] == nil || !strings.Contains(events[0].Error(), "cluster us") || events[1] != nil {
			t.Errorf("OnWatchOutage received %v, want the cluster's error and then nil", events)
		}
	})
}
