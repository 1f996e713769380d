package ingest

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

// forwardRequests sends requests to the leader in one call.
func (in *Ingester) forwardRequests(ctx context.Context, reqs []*dmtv1.IngestRequest) []requestResult {
	if len(reqs) == 1 {
		res, err := forward.Attempt(ctx, in.Forwarder, false, reqs[0], in.commitRequest, sendRequestToLeader)
		return []requestResult{{response: res, err: err}}
	}
	local := func(context.Context, *dmtv1.PeerIngestRequest) (*dmtv1.PeerIngestResponse, error) {
		return nil, rpcerr.ErrNotLeader // this member has just become the leader; the next attempt commits locally
	}
	res, err := forward.Attempt(ctx, in.Forwarder, false, &dmtv1.PeerIngestRequest{Requests: reqs}, local, sendGroupToLeader)
	if err == nil && len(res.GetAnswers()) != len(reqs) {
		err = errResultCount
	}
	if err != nil {
		return failedResults(len(reqs), err, false)
	}
	results := make([]requestResult, len(reqs))
	for i, result := range res.GetAnswers() {
		results[i] = resultFromProto(result)
	}
	return results
}

func sendRequestToLeader(ctx context.Context, c *peer.Clients, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	return c.Tracker.Ingest(ctx, req)
}

func sendGroupToLeader(ctx context.Context, c *peer.Clients, req *dmtv1.PeerIngestRequest) (*dmtv1.PeerIngestResponse, error) {
	return c.Peer.Ingest(ctx, req)
}

var errResultCount = connect.NewError(connect.CodeInternal, errors.New("the number of results from the leader differs from the number of forwarded requests"))

// IngestForwardedBatches ingests requests that a follower has coalesced.
func (in *Ingester) IngestForwardedBatches(ctx context.Context, req *dmtv1.PeerIngestRequest) (*dmtv1.PeerIngestResponse, error) {
	reqs := req.GetRequests()
	if n := len(reqs); n > maxGroupRequests {
		return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "requests", fmt.Sprint(maxGroupRequests)), "too many in one forwarded group (%d)", n)
	}
	for _, r := range reqs {
		if err := validate.CheckShape(r); err != nil {
			return nil, err // followers run this check before forwarding, so failing the whole group is acceptable
		}
	}
	if !in.Node.IsLeader() {
		return nil, in.Errors.Map(rpcerr.ErrNotLeader)
	}

	ctx, cancel := in.Forwarder.LimitAttempt(ctx)
	defer cancel()
	res := &dmtv1.PeerIngestResponse{}
	for _, result := range in.commitCoalescer.ingestGroup(ctx, reqs) {
		res.Answers = append(res.Answers, in.resultToProto(result))
	}
	return res, nil
}

func (in *Ingester) resultToProto(result requestResult) *dmtv1.PeerIngestAnswer {
	if result.err == nil {
		return &dmtv1.PeerIngestAnswer{Response: result.response}
	}
	err := in.Errors.ConnectError(result.err)
	detail, _ := api.FromError(err) // nil if the error has no api.ErrorDetail
	return &dmtv1.PeerIngestAnswer{Code: uint32(err.Code()), Message: err.Message(), Detail: detail, Alone: result.retryWithoutCoalescing}
}

func resultFromProto(result *dmtv1.PeerIngestAnswer) requestResult {
	if result.GetResponse() != nil {
		return requestResult{response: result.GetResponse()}
	}
	err := connect.NewWireError(connect.Code(result.GetCode()), errors.New(result.GetMessage()))
	if result.GetDetail() != nil {
		// if the detail cannot be encoded, the code and message suffice
		if d, derr := connect.NewErrorDetail(result.GetDetail()); derr == nil {
			err.AddDetail(d)
		}
	}
	return requestResult{err: rpcerr.Remote(err), retryWithoutCoalescing: result.GetAlone()}
}

// withRecover wraps send so that a panic is logged and returned as an error. The requests of a
// group are then retried singly, so only the offending request fails.
func (in *Ingester) withRecover(send sendGroupFunc) sendGroupFunc {
	return func(ctx context.Context, reqs []*dmtv1.IngestRequest) (results []requestResult) {
		defer func() {
			if p := recover(); p != nil {
				err := in.Errors.Recover(ctx, connect.Spec{Procedure: dmtv1connect.TrackerIngestProcedure}, nil, p)
				results = failedResults(len(reqs), err, len(reqs) > 1)
			}
		}()
		return send(ctx, reqs)
	}
}
