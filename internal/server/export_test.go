package server

import (
	"context"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

// ResourcesInUse returns the server's open client connections, its requests in flight, and the
// bytes reserved for those requests.
func ResourcesInUse(s *Server) (connections int, requests, bytes int64) {
	connections = s.listener.Stats().Clients
	requests, bytes = s.admission.InFlight()
	return connections, requests, bytes
}

// MetricsGatherer returns the registry that the server exports at /metrics.
func MetricsGatherer(s *Server) prometheus.Gatherer { return s.metrics.Gatherer() }

// HashEntries returns the content hash of a batch, as stored in the log.
var HashEntries = validate.HashEntries

// AllowedCredentials maps each path in the route table to the credentials that may request it. The
// credentials have the names that TestRoutes_EnforcePermissions uses.
func AllowedCredentials(t *testing.T) map[string][]string {
	may := map[route.Permission][]string{
		route.Public:      {"none", "malformed", "expired", "revoked", "read", "write", "metrics", "admin", "member"},
		route.AnyRole:     {"read", "write", "metrics", "admin", "member"},
		route.Read:        {"read", "admin", "member"},
		route.Write:       {"write", "admin", "member"},
		route.ReadOrWrite: {"read", "write", "admin", "member"},
		route.Monitor:     {"metrics", "admin", "member"},
		route.Admin:       {"admin", "member"},
		route.Member:      {"member"},
	}
	paths := make(map[string][]string)
	srv, _ := startSingleMember(t)
	for _, rt := range srv.routes(Options{}) {
		paths[strings.NewReplacer("{$}", "", "{name}", "node").Replace(rt.Pattern)] = may[rt.Permission]
	}
	return paths
}

// RecordOutcome adds a point to the server's table of outcomes.
func RecordOutcome(s *Server, r outcome.Reason, p outcome.Point) {
	var tally outcome.Tally
	tally.Add(r, p)
	s.rejectionReporter.Table.Record(&tally)
}

// QueryMemory lets tests occupy the memory of queries.
func QueryMemory(s *Server) *querymem.Budget { return s.queryMemory }

// AwaitErasure waits for an erasure whose polls are answered by poll.
func AwaitErasure(ctx context.Context, s *Server, poll func(context.Context) (*dmtv1.EraseNamesResponse, error)) (*dmtv1.EraseNamesResponse, error) {
	return awaitErasure(ctx, s.forwarder, poll)
}
