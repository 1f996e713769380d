package server

import (
	"context"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// Verify begins a verification on every member, or names the one that is under way.
func (s *Server) Verify(ctx context.Context, req *connect.Request[dmtv1.VerifyRequest]) (*connect.Response[dmtv1.VerifyResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, _ *dmtv1.VerifyRequest) (*dmtv1.VerifyResponse, error) {
		id, index, err := s.node.Verify(ctx)
		if err != nil {
			return nil, err
		}
		return &dmtv1.VerifyResponse{Id: id.String(), Index: index}, nil
	}, dmtv1connect.TrackerClient.Verify)
}

// Verification says what the members have found so far.
func (s *Server) Verification(ctx context.Context, req *connect.Request[dmtv1.VerificationRequest]) (*connect.Response[dmtv1.VerificationResponse], error) {
	id, err := verificationID(req.Msg.GetId())
	if err != nil {
		return nil, s.errs.Map(err)
	}
	v, err := s.node.Verification(ctx, id)
	if err != nil {
		return nil, s.errs.Map(err)
	}
	res := &dmtv1.VerificationResponse{Id: id.String(), Index: v.Index, Verdict: string(v.Verdict)}
	for i := range v.Members {
		res.Members = append(res.Members, peer.VerificationToProto(&v.Members[i]))
	}
	return connect.NewResponse(res), nil
}

func verificationID(text string) (raftfsm.VerificationID, error) {
	id, err := raftfsm.ParseVerificationID(text)
	if err != nil {
		return id, &window.InputError{Field: "id", Reason: "bad_id", Message: "want 32 hex digits, as Verify returns them"}
	}
	return id, nil
}

// Verification answers a member of the same cluster that gathers what all found.
func (p peerService) Verification(_ context.Context, req *connect.Request[dmtv1.PeerVerificationRequest]) (*connect.Response[dmtv1.MemberVerification], error) {
	if err := p.checkCluster(req.Msg.GetClusterId()); err != nil {
		return nil, err
	}
	id, err := verificationID(req.Msg.GetId())
	if err != nil {
		return nil, p.errs.Map(err)
	}
	m := p.node.HandleVerification(id)
	return connect.NewResponse(peer.VerificationToProto(&m)), nil
}
