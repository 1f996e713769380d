package server

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// Delete takes values out of a metric, for good. Repeated on the way to the
// leader, it takes what was counted until the last try, and tells of all of them.
func (s *Server) Delete(ctx context.Context, req *connect.Request[dmtv1.DeleteRequest]) (*connect.Response[dmtv1.DeleteResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, r *dmtv1.DeleteRequest) (*dmtv1.DeleteResponse, error) {
		d, err := api.DeletionFromProto(r, s.node.Now())
		if err != nil {
			return nil, err
		}
		if err := s.ingester.CheckMetric(d.Metric); err != nil {
			return nil, err
		}
		done, err := s.node.Delete(ctx, raftfsm.Delete{Metric: d.Metric, Nodes: d.Nodes, Span: d.Span, Align: d.Align})
		if err != nil {
			return nil, err
		}
		return deletedToProto(done), nil
	}, dmtv1connect.TrackerClient.Delete)
}

func deletedToProto(d raftfsm.Deleted) *dmtv1.DeleteResponse {
	res := &dmtv1.DeleteResponse{Values: d.Values, Rows: d.Rows, Nodes: int32(d.Nodes), AppliedIndex: d.Index, Uncounted: d.Uncounted}
	if d.Aside > 0 {
		res.Aside = proto.Uint64(d.Aside)
	}
	res.From, res.To = api.OpenSpanToProto(d.Span)
	for _, l := range d.Lost {
		lost := &dmtv1.LostResolution{Width: l.Width.String()}
		lost.From, lost.To = api.SpanToProto(l.Span)
		res.Lost = append(res.Lost, lost)
	}
	return res
}
