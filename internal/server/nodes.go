package server

import (
	"context"
	"slices"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// messageNodes is how many nodes one message of a streamed list has: some 50 KiB.
const messageNodes = 1000

// Nodes lists who measured a metric.
func (s *Server) Nodes(ctx context.Context, req *connect.Request[dmtv1.NodesRequest]) (*connect.Response[dmtv1.NodesResponse], error) {
	list, err := s.listNodes(req.Msg)
	if err != nil {
		return nil, s.errs.connectError(err)
	}
	return read(ctx, s, func(ctx context.Context) (*dmtv1.NodesResponse, error) {
		l, err := list(ctx)
		if err != nil {
			return nil, err
		}
		return &dmtv1.NodesResponse{AppliedIndex: l.index, Nodes: nodesToProto(l.nodes)}, nil
	})
}

// NodesStream is Nodes in parts. Only the list is held while its reader takes it, and not
// the state that it is of.
func (s *Server) NodesStream(ctx context.Context, req *connect.Request[dmtv1.NodesRequest], stream *connect.ServerStream[dmtv1.NodesResponse]) error {
	list, err := s.listNodes(req.Msg)
	if err != nil {
		return s.errs.connectError(err)
	}
	if err := s.answers.enter(maxAnswers, "answers"); err != nil {
		return err
	}
	defer s.answers.leave()
	l, err := hold(ctx, s.forwarder, false, func(ctx context.Context) (nodeList, error) { return list(ctx) })
	if err != nil {
		return s.errs.connectError(err)
	}
	send := func(m *dmtv1.NodesResponse) error { return sendWithin(ctx, stream, m) }
	for some := range slices.Chunk(l.nodes, messageNodes) {
		if err := send(&dmtv1.NodesResponse{Nodes: nodesToProto(some)}); err != nil {
			return s.endOf(ctx, err)
		}
	}
	return send(&dmtv1.NodesResponse{AppliedIndex: l.index})
}

// nodeList is the nodes of a metric, and the index that the list is true of.
type nodeList struct {
	nodes []storage.NodeInfo
	index uint64
}

// listNodes checks a request and returns what answers it.
func (s *Server) listNodes(req *dmtv1.NodesRequest) (func(context.Context) (nodeList, error), error) {
	metric, err := window.ParseMetric(req.GetMetric())
	if err != nil {
		return nil, err
	}
	level, staleness, err := api.ReadFromProto(req.GetRead(), req.GetMaxStaleness())
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) (l nodeList, err error) {
		if err := s.node.CheckAge(staleness); err != nil {
			return l, err
		}
		l.nodes, l.index, err = s.node.Nodes(ctx, level, metric)
		return l, err
	}, nil
}

func nodesToProto(infos []storage.NodeInfo) []*dmtv1.NodeInfo {
	nodes := make([]*dmtv1.NodeInfo, len(infos))
	for i, n := range infos {
		nodes[i] = &dmtv1.NodeInfo{Node: n.Node, Count: n.Count, Buckets: n.Buckets}
		nodes[i].First, nodes[i].Last = api.SpanToProto(n.Span)
	}
	return nodes
}
