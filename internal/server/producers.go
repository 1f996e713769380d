package server

import (
	"context"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/idfilter"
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

	// The read above has waited for all acknowledged batches, so the scan sees them too.
	if filter := req.GetFilter(); filter != nil {
		res.Matches = s.producerMatcher.match(filter, s.raftNode.Store().ScanProducerIDs)
	}
	return res, nil
}

// A filter is compared with every producer, so scans have a rate limit: a million producers a second, in bursts
// of five million. Higher limits take processor time from writes. With lower ones, more loads send their IDs in full.
const (
	scanCostPerProducer = time.Microsecond
	maxScanDebt         = 5 * time.Second
)

// producerMatcher applies the filters of Settled requests, one at a time.
type producerMatcher struct {
	mu         sync.Mutex // guards debtEndsAt
	debtEndsAt time.Time
}

// match lists the producers that pass a filter. It returns nil at the rate limit.
func (m *producerMatcher) match(req *dmtv1.ProducerFilter, scan func(func(storage.ProducerID) bool) int) *dmtv1.ProducerMatches {
	m.mu.Lock()
	defer m.mu.Unlock()

	debt := max(0, time.Until(m.debtEndsAt))
	if debt >= maxScanDebt {
		return nil
	}

	// The client's link may be narrow, so keep the response in proportion to the request.
	filter := idfilter.Filter{Bits: req.GetBits(), Hashes: req.GetHashes()}
	limit := 2*idfilter.FalseMatches + min(len(filter.Bits), maxSettledProducers)

	var found []uint32
	total := scan(func(id storage.ProducerID) bool {
		debt += scanCostPerProducer
		if filter.Passes(id) {
			found = append(found, idfilter.Fingerprint(id))
		}
		return len(found) <= limit
	})
	m.debtEndsAt = time.Now().Add(debt)

	if len(found) > limit {
		return &dmtv1.ProducerMatches{Total: uint64(total)}
	}
	return &dmtv1.ProducerMatches{Total: uint64(total), Fingerprints: found, Complete: true}
}
