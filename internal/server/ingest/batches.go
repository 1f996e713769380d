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

// Batches counts batches, each exactly once. An error that is no word about
// one batch (unavailable, overload) leaves it open which of them are counted:
// the caller sends the same batches again and each is counted once. An error
// about a batch names it, and says nothing about the others of the request.
func (in *Ingester) Batches(ctx context.Context, req *connect.Request[dmtv1.IngestRequest]) (*connect.Response[dmtv1.IngestResponse], error) {
	if err := validate.CheckShape(req.Msg); err != nil {
		return nil, err
	}
	if err := auth.CallerOf(ctx).CheckBatches(req.Msg); err != nil {
		return nil, err
	}
	forwarded := api.IsForwarded(req.Header())
	res, err := forward.Retry(ctx, in.forwarder, forwarded, func(ctx context.Context) (*dmtv1.IngestResponse, error) {
		return in.submit(ctx, req.Msg, forwarded)
	})
	if err != nil {
		return nil, in.errs.Map(err)
	}
	return connect.NewResponse(res), nil
}

// submit is one attempt, together with other callers.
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

// commitRequest checks every byte of the batches and proposes them. Leader only.
func (in *Ingester) commitRequest(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	a := in.commitRequests(ctx, []*dmtv1.IngestRequest{req})[0]
	return a.res, a.err
}

// commitRequests is ingest of several requests in one log entry. What is wrong with one
// is nothing to the others.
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
		if batches, err = validator.AppendBatches(batches, req); err != nil {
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

// ingestResponse is the answer to a request whose batches went through the log.
func (in *Ingester) ingestResponse(validator *validate.Validator, req *dmtv1.IngestRequest, batches []*validate.Batch, outcomes []storage.Outcome) (*dmtv1.IngestResponse, error) {
	results := make([]*dmtv1.BatchResult, len(batches))
	for i, o := range outcomes {
		r := &dmtv1.BatchResult{Status: dmtv1.BatchResult_APPLIED, Refused: batches[i].Refusals, RefusedCount: uint64(o.Refused), AppliedIndex: o.Index}
		r.Accepted = uint64(len(req.Batches[i].GetEntries())) + uint64(batches[i].RejectedEarlier) - r.RefusedCount
		switch o.Status {
		case storage.Applied:
		case storage.Duplicate:
			// What was refused is what was refused the first time, when the
			// clock stood elsewhere: only the count is known now.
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

// isBatchError says whether an error of propose is about a batch. Those about the
// leader are everybody's.
func isBatchError(err error) bool {
	var wire *connect.Error
	return errors.As(err, &wire)
}
