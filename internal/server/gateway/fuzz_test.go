package gateway

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/parts"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// recordedMember begins reads as a real member does. It records the messages of its reads until it has a
// response to replay.
type recordedMember struct {
	dmtv1connect.UnimplementedFederationHandler
	service  parts.Service
	record   chan proto.Message
	response atomic.Pointer[dmtv1.ReadResponse]
}

func (m *recordedMember) Begin(ctx context.Context, req *dmtv1.BeginRequest) (*dmtv1.BeginResponse, error) {
	res, err := m.service.Begin(ctx, req)
	return res, err
}

func (m *recordedMember) Read(ctx context.Context, req *dmtv1.ReadRequest, s *connect.ServerStream[dmtv1.ReadResponse]) error {
	if res := m.response.Load(); res != nil {
		return s.Send(res)
	}
	whole := new(dmtv1.ReadResponse)
	defer func() { m.record <- req; m.record <- whole }()
	return m.service.Read(ctx, req, func(res *dmtv1.ReadResponse) error {
		proto.Merge(whole, res)
		return s.Send(res)
	})
}

// readEverything makes each kind of read.
func readEverything(ctx context.Context, g *Clusters) error {
	s, now := g.newSession(ctx, query.Request{}), time.Now()
	all, span := window.Query{Metric: "lat{*}", Read: window.Stale}, window.Span{From: 0, To: now.Unix()/3600*3600 + 3600}
	grouped, votes := all, all
	grouped.GroupBy, grouped.ByNode, votes.Vote = []string{"route", api.ClusterLabel}, true, window.PerNode
	windows := storage.WindowsQuery{
		Name: "lat", Query: window.Query{Quantiles: []float64{0.5}}, Windows: []window.Span{span}, OnGap: func(*window.Result) error { return nil },
	}
	return errors.Join(
		errorOf(s.Query(ctx, all, now)), errorOf(s.Query(ctx, votes, now)),
		s.QueryStream(ctx, grouped, now, func(window.Query, window.Answer) error { return nil }),
		errorOf(s.RankNodes(ctx, window.OutliersQuery{Query: all}, now, 0)),
		errorOf(query.Changes(ctx, s, window.ChangesQuery{}, now, query.ChangesOptions{})),
		errorOf(query.Explain(ctx, s, window.ExplainQuery{Query: all, BaseNodes: []string{"*"}}, now)),
		errorOf(s.Sketches(ctx, all, now, func([]storage.Row) error { return nil })),
		errorOf(s.QueryNumbers(ctx, windows, evaluate.Numbers{OnSeries: func(evaluate.Series) error { return nil }})),
		errorOf(s.LiveGroups(ctx, storage.Filter{Names: []string{"lat"}, Span: span}, grouped.GroupBy, true)),
		s.BucketEdges(ctx, storage.Filter{Names: []string{"lat"}}, func(storage.Series, []float64) {}),
	)
}

func errorOf[T any](_ T, err error) error { return err }

// FuzzRead checks that no request makes a member panic, and no response a gateway.
func FuzzRead(f *testing.F) {
	node, forwarder := nodetest.Open(f)
	nodetest.Add(f, node, `lat{route="a"}`, "web-1", 10)
	nodetest.Add(f, node, `lat{route="b"}`, "web-2", 20)
	ignore := func(window.Read, int, time.Duration) {}
	m := &recordedMember{
		service: parts.Service{Node: node, Reader: query.NewReader(node, forwarder, nodetest.NoOutcomes{}, ignore), Observe: ignore},
		record:  make(chan proto.Message, 100),
	}
	network := new(memnet.Network)
	l, err := network.Listen("127.0.0.1:7171")
	if err != nil {
		f.Fatal(err)
	}
	_, handler := dmtv1connect.NewFederationHandler(m)
	server := &http.Server{Handler: statingRelease(handler)}
	go server.Serve(l)
	f.Cleanup(func() { server.Close() })
	g, err := New(Config{
		Clusters: []Cluster{{"eu", []string{l.Addr().String()}}}, Timeout: time.Minute, Dial: network.Dial,
		ObserveCall: func(string, string, time.Duration, int) {}, ObserveQuery: ignore,
	})
	if err != nil {
		f.Fatal(err)
	}
	if err := readEverything(f.Context(), g); err != nil {
		f.Fatal(err)
	}
	for len(m.record) > 0 {
		message := <-m.record
		_, isRequest := message.(*dmtv1.ReadRequest)
		data, _ := proto.Marshal(message)
		f.Add(isRequest, data)
	}
	cluster, _ := node.Store().Cluster()
	f.Fuzz(func(t *testing.T, isRequest bool, data []byte) {
		if req := new(dmtv1.ReadRequest); isRequest && proto.Unmarshal(data, req) == nil {
			req.ClusterId, req.MinIndex = cluster.ID, 0
			var last *dmtv1.ReadResponse
			err := m.service.Read(t.Context(), req, func(res *dmtv1.ReadResponse) error { last = res; return nil })
			if (err == nil) != (last.GetEnd() != nil) {
				t.Errorf("the last message is %v, and the error %v", last, err)
			}
		}
		if res := new(dmtv1.ReadResponse); !isRequest && proto.Unmarshal(data, res) == nil {
			m.response.Store(res)
			if err := readEverything(t.Context(), g); err == nil && (res.GetHead() == nil || res.GetEnd() == nil) {
				t.Errorf("the gateway accepts the incomplete response %v", res)
			}
		}
	})
}
