package server

import (
	"context"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// Verify starts a verification on every member and returns its ID. If a verification is already
// running, Verify returns the ID of the running verification.
func (s *Server) Verify(ctx context.Context, req *dmtv1.VerifyRequest) (*dmtv1.VerifyResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, _ *dmtv1.VerifyRequest) (*dmtv1.VerifyResponse, error) {
		id, index, err := s.raftNode.Verify(ctx)
		if err != nil {
			return nil, err
		}
		return &dmtv1.VerifyResponse{Id: id.String(), Index: index}, nil
	}, dmtv1connect.TrackerClient.Verify)
}

// Verification returns the results that the members have so far for a verification.
func (s *Server) Verification(ctx context.Context, req *dmtv1.VerificationRequest) (*dmtv1.VerificationResponse, error) {
	id, err := parseVerificationID(req.GetId())
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	v, err := s.raftNode.Verification(ctx, id)
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	res := &dmtv1.VerificationResponse{Id: id.String(), Index: v.Index, Verdict: string(v.Verdict)}
	for i := range v.Members {
		res.Members = append(res.Members, peer.VerificationToProto(&v.Members[i]))
	}
	return res, nil
}

// SharedSeries returns an empty list, because a member has only one cluster.
func (*Server) SharedSeries(context.Context, *dmtv1.SharedSeriesRequest) (*dmtv1.SharedSeriesResponse, error) {
	return new(dmtv1.SharedSeriesResponse), nil
}

func parseVerificationID(text string) (raftfsm.VerificationID, error) {
	id, err := raftfsm.ParseVerificationID(text)
	if err != nil {
		return id, &window.InputError{Field: "id", Reason: "bad_id", Message: "want the 32 hex digits of a verification ID, as returned by Verify"}
	}
	return id, nil
}

// Verification returns this member's verification result to the member that collects all results.
func (p peerService) Verification(_ context.Context, req *dmtv1.PeerVerificationRequest) (*dmtv1.MemberVerification, error) {
	if err := p.checkClusterID(req.GetClusterId()); err != nil {
		return nil, err
	}
	id, err := parseVerificationID(req.GetId())
	if err != nil {
		return nil, p.errMapper.Map(err)
	}
	m := p.raftNode.HandleVerification(id)
	return peer.VerificationToProto(&m), nil
}
