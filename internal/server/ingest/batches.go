package ingest

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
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
			in.metrics.ObserveRejected(batches[i].Reasons)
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

// commit commits batches that were checked, as far as limits admit them; field
// names batch i in errors. Leader only.
func (in *Ingester) commit(ctx context.Context, list []*validate.Batch, field func(i int) string) ([]storage.Outcome, error) {
	var coarse []storage.Coarse
	for _, c := range list {
		coarse = append(coarse, c.Coarse...)
	}
	// A member that does not know of it answers as it always did.
	if err := in.node.Coarsen(ctx, coarse); err != nil && !errors.As(err, new(*raftfsm.FormatError)) {
		return nil, err
	}
	release, err := in.limiter.Reserve(in.node.Store(), list, field)
	if err != nil {
		return nil, err
	}
	batches := make([]storage.Batch, len(list))
	for i, c := range list {
		if c.Atomic && len(c.Refusals) > 0 {
			release(false)
			return nil, rejectedValuesError(c.Refusals[0])
		}
		batches[i] = c.Data
		if c.RejectedEarlier > 0 {
			batches[i].RefusedEntries = nil // it is known of some only
		}
	}
	outcomes, err := in.node.Ingest(ctx, batches)
	if err == nil {
		in.metrics.ObserveBatches(batches, outcomes)
		in.detectLostWrites(list, outcomes)
	}
	release(errors.Is(err, raftfsm.ErrIndeterminate) || slices.ContainsFunc(outcomes, func(o storage.Outcome) bool { return o.Status == storage.Applied }))
	return outcomes, err
}

// detectLostWrites compares what producers say was acknowledged to them with the state,
// which by now holds all that ever was.
func (in *Ingester) detectLostWrites(list []*validate.Batch, outcomes []storage.Outcome) {
	for i, c := range list {
		// A producer that is forgotten for its age misses nothing.
		if c.Acked > 0 && outcomes[i].Status != storage.TooOldToDeduplicate {
			in.node.Acknowledged(c.Data.Producer, c.Acked)
		}
		if b := c.PreviousIncarnation; b.GetUpTo() > 0 {
			in.node.Acknowledged(storage.ProducerID(b.GetProducer()), b.GetUpTo())
		}
	}
}

// outcomeError is the answer about a batch that the state machine did not
// count, and never will count under this name.
func outcomeError(o storage.Outcome, field string) error {
	fail := func(code connect.Code, reason, message string) error {
		return api.Error(code, api.Detail(reason, field, ""), "%s: %s", field, message)
	}
	switch o.Status {
	case storage.Applied, storage.Duplicate:
		return nil
	case storage.Conflict:
		return fail(connect.CodeAlreadyExists, api.ReasonConflict, "another batch with other content was counted under this producer and sequence")
	case storage.TooOldToDeduplicate:
		return fail(connect.CodeFailedPrecondition, api.ReasonTooOldToDeduplicate, "numbered so long ago that it may have been counted and forgotten; it is not counted now")
	case storage.SeqWindow:
		return fail(connect.CodeFailedPrecondition, api.ReasonWindow, "more than 63 batches ahead of the oldest one that is not settled; settle that first")
	case storage.TotalOverflow:
		return fail(connect.CodeResourceExhausted, api.ReasonTotalOverflow, "the cluster would hold more than 2^62 values")
	}
	return fail(connect.CodeInternal, "", fmt.Sprintf("unknown outcome %d", o.Status))
}
