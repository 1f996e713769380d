package server

import (
	"net/http"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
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
