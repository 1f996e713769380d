package server

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

// maxSettledProducers limits the producers in one Settled request. Each producer can add 600 bytes
// to the response.
const maxSettledProducers = 4096

// Settled reports which batches of the given producers the cluster has already processed. It
// returns their sequence numbers from the deduplication table. The read is linearizable, so it
// includes every batch that was acknowledged before the request.
func (s *Server) Settled(ctx context.Context, req *dmtv1.SettledRequest) (*dmtv1.SettledResponse, error) {
	requested := req.GetProducers()
	if n := len(requested); n > maxSettledProducers {
		return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "producers", fmt.Sprint(maxSettledProducers)),
			"%d in one request, at most %d are accepted", n, maxSettledProducers)
	}
	ids := make([]storage.ProducerID, len(requested))
	for i, id := range requested {
		if len(id) != api.ProducerBytes {
			field := fmt.Sprintf("producers[%d]", i)
			return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field, "16"), "producer ID has %d bytes, want 16", len(id))
		}
		ids[i] = storage.ProducerID(id)
	}
	known, index, err := s.reader.Producers(ctx, ids)
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	res := &dmtv1.SettledResponse{AppliedIndex: index, ClusterId: s.raftNode.ClusterID(), ClockMs: s.raftNode.ClockMs()}
	for _, id := range ids {
		if p, ok := known[id]; ok {
			settled := &dmtv1.SettledProducer{Producer: id[:], Low: p.Low, Ahead: p.Ahead}
			if id.SharedByRequests() {
				settled.Hashes = p.Hashes
			}
			res.Producers = append(res.Producers, settled)
		}
	}
	return res, nil
}
