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

// passOn brings requests to the leader in one call, and each its own answer.
func (s *Ingester) passOn(ctx context.Context, reqs []*dmtv1.IngestRequest) []answer {
	if len(reqs) == 1 {
		res, err := forward.Attempt(ctx, s.forwarder, false, reqs[0], s.ingest, sendRequest)
		return []answer{{res: res, err: err}}
	}
	here := func(context.Context, *dmtv1.PeerIngestRequest) (*dmtv1.PeerIngestResponse, error) {
		return nil, rpcerr.ErrNotLeader // this member has just begun to lead: the next attempt goes to its log
	}
	res, err := forward.Attempt(ctx, s.forwarder, false, &dmtv1.PeerIngestRequest{Requests: reqs}, here, sendGroup)
	if err == nil && len(res.GetAnswers()) != len(reqs) {
		err = errShortAnswer
	}
	if err != nil {
		return answerAll(len(reqs), err, false)
	}
	answers := make([]answer, len(reqs))
	for i, a := range res.GetAnswers() {
		answers[i] = answerFromProto(a)
	}
	return answers
}

func sendRequest(ctx context.Context, c *peer.Clients, req *connect.Request[dmtv1.IngestRequest]) (*connect.Response[dmtv1.IngestResponse], error) {
	return c.Tracker.Ingest(ctx, req)
}

func sendGroup(ctx context.Context, c *peer.Clients, req *connect.Request[dmtv1.PeerIngestRequest]) (*connect.Response[dmtv1.PeerIngestResponse], error) {
	return c.Peer.Ingest(ctx, req)
}

var errShortAnswer = connect.NewError(connect.CodeInternal, errors.New("the leader answered another number of requests than it was sent"))

// ForwardedBatches counts what a follower passes on.
func (s *Ingester) ForwardedBatches(ctx context.Context, req *connect.Request[dmtv1.PeerIngestRequest]) (*connect.Response[dmtv1.PeerIngestResponse], error) {
	reqs := req.Msg.GetRequests()
	if n := len(reqs); n > coalesceRequests {
		return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "requests", fmt.Sprint(coalesceRequests)), "requests: %d", n)
	}
	for _, r := range reqs {
		if err := validate.CheckShape(r); err != nil {
			return nil, err // a member has seen to it
		}
	}
	if !s.node.IsLeader() {
		return nil, s.errs.Map(rpcerr.ErrNotLeader)
	}
	res := &dmtv1.PeerIngestResponse{}
	for _, a := range s.toLog.ingestMany(ctx, reqs) {
		res.Answers = append(res.Answers, s.answerToProto(a))
	}
	return connect.NewResponse(res), nil
}

func (s *Ingester) answerToProto(a answer) *dmtv1.PeerIngestAnswer {
	if a.err == nil {
		return &dmtv1.PeerIngestAnswer{Response: a.res}
	}
	err := s.errs.ConnectError(a.err)
	detail, _ := api.FromError(err) // nil where there is none
	return &dmtv1.PeerIngestAnswer{Code: uint32(err.Code()), Message: err.Message(), Detail: detail, Alone: a.alone}
}

func answerFromProto(a *dmtv1.PeerIngestAnswer) answer {
	if a.GetResponse() != nil {
		return answer{res: a.GetResponse()}
	}
	err := connect.NewWireError(connect.Code(a.GetCode()), errors.New(a.GetMessage()))
	if a.GetDetail() != nil {
		if d, derr := connect.NewErrorDetail(a.GetDetail()); derr == nil { // else the rest says enough
			err.AddDetail(d)
		}
	}
	return answer{err: rpcerr.Remote(err), alone: a.GetAlone()}
}

// safely answers where a sender panics, which is a bug of ours: the operator gets the
// panic, and only the one whose request brings it about an error.
func (s *Ingester) safely(send sender) sender {
	return func(ctx context.Context, reqs []*dmtv1.IngestRequest) (answers []answer) {
		defer func() {
			if p := recover(); p != nil {
				err := s.errs.Recover(ctx, connect.Spec{Procedure: dmtv1connect.TrackerIngestProcedure}, nil, p)
				answers = answerAll(len(reqs), err, len(reqs) > 1)
			}
		}()
		return send(ctx, reqs)
	}
}
