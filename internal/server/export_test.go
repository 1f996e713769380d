package server

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

// Held says for how many connections and requests a server holds something, and the
// bytes that it counts for their bodies.
func Held(s *Server) (connections int, requests, bytes int64) {
	connections = s.listener.Stats().Clients
	requests, bytes = s.admission.InFlight()
	return connections, requests, bytes
}

// Meters is what a server answers on /metrics.
func Meters(s *Server) prometheus.Gatherer { return s.metrics.Gatherer() }

// HashEntries names the content of a batch, as the log keeps it.
var HashEntries = validate.HashEntries

// Surface is what the port answers, each path with who may ask for it: credentials as
// TestSurface_WhoMayAsk names them.
func Surface(t *testing.T) map[string][]string {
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
	srv, _ := startSingle(t)
	for _, rt := range srv.routes(Options{}) {
		paths[strings.NewReplacer("{$}", "", "{name}", "node").Replace(rt.Pattern)] = may[rt.Permission]
	}
	return paths
}
