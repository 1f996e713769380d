package server

import (
	"net/http"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/refusal"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// labelRefusals attributes refusals to the request's route and client. It precedes
// all middleware that rejects requests.
func labelRefusals(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rt := route.FromContext(r.Context())
		refusal.SetSource(r.Context(), refusal.Source{
			Protocol: rt.Protocol, Write: rt.Kind == route.Ingest, Probe: rt.Kind == route.Probe, Client: route.ClientAddress(r.Context()),
		})
		next.ServeHTTP(w, r)
	})
}

// ignoreMemberRefusals leaves the report to the member that the client reached. It
// follows authorization, so that a failed attempt to act as a member is reported.
func ignoreMemberRefusals(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if route.FromContext(r.Context()).Permission == route.Member || api.IsForwarded(r.Header) {
			refusal.Ignore(r.Context())
		}
		next.ServeHTTP(w, r)
	})
}
