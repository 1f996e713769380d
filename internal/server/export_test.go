package server

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

// HurryTimes shortens the time-outs of servers that start from now on, for one
// test.
func HurryTimes(t *testing.T, d time.Duration) {
	before := times
	t.Cleanup(func() { times = before })
	times.readHeader, times.read, times.write, times.idle = d, d, d, d
}

// SetTimes sets the time-outs of servers that start from now on, for one test.
func SetTimes(t *testing.T, readHeader, read, write, idle time.Duration) {
	before := times
	t.Cleanup(func() { times = before })
	times.readHeader, times.read, times.write, times.idle = readHeader, read, write, idle
}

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
		route.Public:        {"none", "malformed", "expired", "revoked", "read", "write", "metrics", "admin", "member"},
		route.AnyRole:       {"read", "write", "metrics", "admin", "member"},
		route.Read:          {"read", "admin", "member"},
		route.Write:         {"write", "admin", "member"},
		route.ReadOrWrite:   {"read", "write", "admin", "member"},
		route.Monitor:       {"metrics", "admin", "member"},
		route.Admin:         {"admin", "member"},
		route.Member:        {"member"},
		route.MemberOrAdmin: {"admin", "member"},
	}
	paths := make(map[string][]string)
	for _, rt := range startSingle(t, validate.Limits{}).routes(Options{}) {
		paths[strings.NewReplacer("{$}", "", "{name}", "node").Replace(rt.Pattern)] = may[rt.Permission]
	}
	return paths
}
