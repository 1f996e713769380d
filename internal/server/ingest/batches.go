package ingest

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Batches stores batches of sketches, each exactly once. After a general error
// (unavailable, overload) any of them may be stored, and the client resends them
// all. An error that names a batch says nothing about the others.
func (in *Ingester) Batches(ctx context.Context, req *connect.Request[dmtv1.IngestRequest]) (*connect.Response[dmtv1.IngestResponse], error) {
	if err := validate.CheckShape(req.Msg); err != nil {
		return nil, err
	}
	if err := auth.CallerOf(ctx).CheckBatches(req.Msg); err != nil {
		return nil, err
	}
	if err := in.checkWidths(req.Msg); err != nil {
		return nil, err
	}
	if err := in.checkEntries(req.Msg); err != nil {
		return nil, err
	}
	forwarded := api.IsForwarded(req.Header())
	res, err := forward.Retry(ctx, in.forwarder, forwarded, func(ctx context.Context) (*dmtv1.IngestResponse, error) {
		return in.submit(ctx, req.Msg, forwarded)
	})
	if err != nil {
		return nil, in.errs.Map(err)
	}
	batches, results := req.Msg.GetBatches(), res.GetResults()
	for i := range min(len(batches), len(results)) {
		recordRejectedEntries(ctx, batches[i].GetEntries(), results[i].GetRefused())
	}
	return connect.NewResponse(res), nil
}

// submit makes one attempt, coalesced with concurrent requests.
func (in *Ingester) submit(ctx context.Context, req *dmtv1.IngestRequest, forwarded bool) (*dmtv1.IngestResponse, error) {
	to := in.toLeader
	switch {
	case in.node.IsLeader():
		to = in.toLog
	case forwarded:
		return nil, rpcerr.ErrNotLeader
	}
	return to.ingest(ctx, req)
}

// commitRequest is commitRequests for a single request.
func (in *Ingester) commitRequest(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	a := in.commitRequests(ctx, []*dmtv1.IngestRequest{req})[0]
	return a.res, a.err
}

// commitRequests validates requests and commits them in one log entry. An invalid
// request does not affect the others. It runs on the leader.
func (in *Ingester) commitRequests(ctx context.Context, reqs []*dmtv1.IngestRequest) []result {
	if err := in.node.Admits(); err != nil {
		return failAll(len(reqs), err, false)
	}
	validator, err := in.newValidator()
	if err != nil {
		return failAll(len(reqs), err, false)
	}
	results := make([]result, len(reqs))
	batches := make([]*validate.Batch, 0, len(reqs))
	for i, req := range reqs {
		// A follower of an older release forwards requests without this check.
		if results[i].err = in.checkEntries(req); results[i].err != nil {
			continue
		}
		if batches, err = validator.AppendBatches(ctx, batches, req); err != nil {
			results[i].err = err
		}
	}
	outcomes, err := in.commit(ctx, batches, validate.BatchField)
	for i, req := range reqs {
		switch n := len(req.GetBatches()); {
		case results[i].err != nil:
		case err != nil:
			results[i] = result{err: err, retryAlone: len(reqs) > 1 && isBatchError(err)}
		default:
			results[i].res, results[i].err = in.ingestResponse(&validator, req, batches[:n], outcomes[:n])
			batches, outcomes = batches[n:], outcomes[n:]
		}
	}
	return results
}

// ingestResponse builds the response from the outcomes of a request's batches.
func (in *Ingester) ingestResponse(validator *validate.Validator, req *dmtv1.IngestRequest, batches []*validate.Batch, outcomes []storage.Outcome) (*dmtv1.IngestResponse, error) {
	results := make([]*dmtv1.BatchResult, len(batches))
	for i, o := range outcomes {
		r := &dmtv1.BatchResult{Status: dmtv1.BatchResult_APPLIED, Refused: batches[i].Refusals, RefusedCount: uint64(o.Refused), AppliedIndex: o.Index}
		r.Accepted = uint64(len(req.Batches[i].GetEntries())) + uint64(batches[i].RejectedEarlier) - r.RefusedCount
		switch o.Status {
		case storage.Applied:
		case storage.Duplicate:
			// The first commit decided which entries to reject, at another time. Only their
			// number is stored.
			r.Status, r.Refused = dmtv1.BatchResult_DUPLICATE, nil
		default:
			return nil, outcomeError(o, validate.BatchField(i))
		}
		results[i] = r
	}
	return &dmtv1.IngestResponse{
		Results:   results,
		ClockMs:   in.node.ClockMs(),
		Precision: uint32(validator.Precision),
		ClusterId: validator.ClusterID,
	}, nil
}

// isBatchError reports whether an error of commit concerns one batch rather than the
// leader.
func isBatchError(err error) bool {
	var wire *connect.Error
	return errors.As(err, &wire)
}
