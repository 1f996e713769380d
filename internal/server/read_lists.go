package server

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/server/longlist"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// These are the lists that grow with a request, in the responses that are one message.
var (
	resultList = longlist.Field[*dmtv1.QueryResponse, window.Result]{
		Key: "results", SizeOf: api.SizeOfResult,
		Set: func(m *dmtv1.QueryResponse, results []window.Result) { m.Results = api.ResultsToProto(results) },
	}
	watchedResultList = longlist.Field[*dmtv1.WatchResponse, window.Result]{
		Key: "results", SizeOf: api.SizeOfResult,
		Set: func(m *dmtv1.WatchResponse, results []window.Result) {
			if m.Answer == nil {
				m.Answer = new(dmtv1.QueryResponse)
			}
			resultList.Set(m.Answer, results)
		},
	}
	metricList = longlist.Field[*dmtv1.MetricsResponse, query.MetricInfo]{
		Key: "metrics", SizeOf: func(m *query.MetricInfo) int { return api.SizeOfRecord(string(m.Metric)) },
		Set: func(m *dmtv1.MetricsResponse, infos []query.MetricInfo) { m.Metrics = lists.Map(infos, metricToProto) },
	}
	nameList = longlist.Field[*dmtv1.MetricsResponse, string]{
		Key: "metrics", SizeOf: func(name *string) int { return api.SizeOfRecord(*name) },
		Set: func(m *dmtv1.MetricsResponse, names []string) {
			m.Metrics = lists.Map(names, func(name string) *dmtv1.MetricInfo { return &dmtv1.MetricInfo{Metric: name} })
		},
	}
	nodeList = longlist.Field[*dmtv1.NodesResponse, storage.NodeInfo]{
		Key: "nodes", SizeOf: func(n *storage.NodeInfo) int { return api.SizeOfRecord(n.Node) },
		Set: func(m *dmtv1.NodesResponse, infos []storage.NodeInfo) { m.Nodes = nodesToProto(infos) },
	}
)

// listResponse is a response, and the parts of the list that it still lacks.
type listResponse[M proto.Message, E any] struct {
	head     M
	elements [][]E
}

// readList is runRead for a response with such a list.
func readList[M proto.Message, E any](
	ctx context.Context, s *readService, r query.Request, field longlist.Field[M, E], read func(context.Context, query.Source) (M, [][]E, error),
) (*listResponse[M, E], error) {
	res, err := runRead(ctx, s, r, func(ctx context.Context, source query.Source) (*listResponse[M, E], error) {
		head, elements, err := read(ctx, source)
		if err != nil {
			return nil, err
		}
		return &listResponse[M, E]{head, elements}, field.Declare(ctx, elements)
	})
	if err != nil {
		return nil, err
	}
	return res, nil
}

// respondWithList is readList for a unary RPC.
func respondWithList[R, E any, M interface {
	*R
	proto.Message
}](
	ctx context.Context, s *readService, r query.Request, field longlist.Field[M, E], read func(context.Context, query.Source) (M, [][]E, error),
) (*R, error) {
	res, err := readList(ctx, s, r, field, read)
	if err != nil {
		return nil, err
	}

	m, err := field.Attach(ctx, res.head, res.elements)
	if err != nil {
		return nil, s.errors.Map(err)
	}
	return (*R)(m), nil
}

func metricToProto(m query.MetricInfo) *dmtv1.MetricInfo {
	info := &dmtv1.MetricInfo{Metric: string(m.Metric), Count: m.Count, Nodes: int32(m.Nodes), Buckets: m.Buckets}
	info.First, info.Last = api.SpanToProto(m.Span)
	if m.NodesUpperBound {
		info.NodesUpperBound = new(true)
	}
	return info
}
