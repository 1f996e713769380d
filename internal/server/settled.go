package server

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

// maxSettledProducers bounds one question, whose answer may take 600 bytes for each.
const maxSettledProducers = 4096

// Settled says which batches of some producers are counted, as of all that was
// acknowledged before the question.
func (s *Server) Settled(ctx context.Context, req *connect.Request[dmtv1.SettledRequest]) (*connect.Response[dmtv1.SettledResponse], error) {
	asked := req.Msg.GetProducers()
	if n := len(asked); n > maxSettledProducers {
		return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "producers", fmt.Sprint(maxSettledProducers)),
			"producers: %d in one request, at most %d are accepted", n, maxSettledProducers)
	}
	ids := make([]storage.ProducerID, len(asked))
	for i, id := range asked {
		if len(id) != api.ProducerBytes {
			field := fmt.Sprintf("producers[%d]", i)
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field, "16"), "%s: %d bytes, want 16", field, len(id))
		}
		ids[i] = storage.ProducerID(id)
	}
	known, index, err := s.reader.Producers(ctx, ids)
	if err != nil {
		return nil, s.errs.Map(err)
	}
	res := &dmtv1.SettledResponse{AppliedIndex: index, ClusterId: s.node.ClusterID(), ClockMs: s.node.ClockMs()}
	for _, id := range ids {
		if p, ok := known[id]; ok {
			settled := &dmtv1.SettledProducer{Producer: id[:], Low: p.Low, Ahead: p.Ahead}
			if id.SharedByRequests() {
				settled.Hashes = p.Hashes
			}
			res.Producers = append(res.Producers, settled)
		}
	}
	return connect.NewResponse(res), nil
}
