package server

import (
	"context"
	"net/http"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/senders"
)

// withRejectionSource records the route and client address of a request, which label its rejection
// in metrics and logs. It must precede all middleware that rejects requests.
func withRejectionSource(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rt := route.FromContext(r.Context())
		rejection.SetSource(r.Context(), rejection.Source{
			Protocol: rt.Protocol, Write: rt.Kind == route.Ingest, Probe: rt.Kind == route.Probe, Client: route.ClientAddress(r.Context()),
		})
		next.ServeHTTP(w, r)
	})
}

// ignoreMemberRejections keeps requests from other members out of the rejection metrics and log. A
// rejection is reported only by the member that the client called. This middleware must run after
// authorisation, so that a client that poses as a member is still reported.
func ignoreMemberRejections(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if route.FromContext(r.Context()).Permission == route.Member || api.IsForwarded(r.Header) {
			rejection.Ignore(r.Context())
		}
		next.ServeHTTP(w, r)
	})
}

// withWritableNames records the metric names that a request of OTLP or remote write may hold. It must
// run after authorisation, so that a caller without access cannot add a warning to queries.
func withWritableNames(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if route.FromContext(r.Context()).IsForeign && r.Method == http.MethodPost {
			rejection.SetWritableNames(r.Context(), auth.CallerOf(r.Context()).MetricPatterns)
		}
		next.ServeHTTP(w, r)
	})
}

// rejectReportedBodies rejects the request by which a gateway reports a write that it has rejected.
// The write then appears in the table of outcomes as if it had come directly.
func rejectReportedBodies(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get(api.RejectedBodyHeader) {
		case "":
			next.ServeHTTP(w, r)
		case api.ReasonTooLarge:
			route.Reject(w, r, api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "", ""),
				"a gateway has rejected a request of more than %d bytes; %s", api.MaxRequestBytes, route.FromContext(r.Context()).SizeAdvice))
		default:
			route.Reject(w, r, api.Error(connect.CodeInvalidArgument, api.Detail("", "body", ""),
				"a gateway could not read or decompress a request; its log names the sender"))
		}
	})
}

// maxSendersListings limits the concurrent listings of outcomes. Each holds the tables of all members.
const maxSendersListings = 8

// Senders lists the outcomes of histogram points and the rejected writes. It needs no leader.
func (s *Server) Senders(ctx context.Context, req *dmtv1.SendersRequest) (*dmtv1.SendersResponse, error) {
	res, err := s.listSenders(ctx, req)
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	return res, nil
}

func (s *Server) listSenders(ctx context.Context, req *dmtv1.SendersRequest) (*dmtv1.SendersResponse, error) {
	if err := s.sendersLimiter.acquire(maxSendersListings, "listings of senders"); err != nil {
		return nil, err
	}
	defer s.sendersLimiter.release()

	res, err := s.senders.List(ctx, req)
	if err != nil {
		return nil, err
	}
	return res, auth.CallerOf(ctx).Recheck()
}

// Senders returns this member's own outcomes to another member.
func (p peerService) Senders(ctx context.Context, req *dmtv1.PeerSendersRequest) (*dmtv1.PeerSendersResponse, error) {
	if err := p.checkClusterID(req.GetClusterId()); err != nil {
		return nil, err
	}
	if req.GetNotableOnly() {
		senders.Pace(ctx)
	}
	return p.senders.Local(req), nil
}
