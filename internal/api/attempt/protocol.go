// Package attempt lets a client abandon an HTTP request when it makes no progress, instead of after a fixed time.
//
// Only the server can confirm progress, because sent bytes may wait in buffers. So it reports it:
//
//	request     Dmt-Attempt: <stall limit in ms> [<ID>]
//	            Keep-Alive: dmt
//	reports     102 Processing, five times within the stall limit, until the response begins
//	            Dmt-Attempt: <average bytes per second>, while the body arrives
//
// Some HTTP proxies mistake a report for the response. They remove Keep-Alive, which is a hop-by-hop header, and
// so get no reports. A client without reports sends probes on another connection:
//
//	probe       GET /readyz
//	            Dmt-Find-Attempt: <ID>
//	response    Dmt-Attempt: running | lost | unknown
//
// A server that does not get these headers answers a probe as a readiness check.
package attempt

import (
	"strconv"
	"strings"
	"time"
)

const (
	attemptHeader = "Dmt-Attempt"
	findHeader    = "Dmt-Find-Attempt"

	directHeader = "Keep-Alive"
	directValue  = "dmt"

	// reportsPerLimit is the number of reports within a stall limit. More reports tolerate more delay, and cost bytes.
	reportsPerLimit = 5
)

// The responses to a probe.
const (
	stateRunning = "running" // the server receives the request, or works on it
	stateLost    = "lost"    // it does not, and there is no proxy
	stateUnknown = "unknown" // a proxy may still be receiving the request, or may have chosen another server
)

// formatHeader returns the value of attemptHeader for a request. id may be empty.
func formatHeader(limit time.Duration, id string) string {
	return strings.TrimSpace(strconv.FormatInt(limit.Milliseconds(), 10) + " " + id)
}

func parseHeader(value string) (limit time.Duration, id string, ok bool) {
	digits, id, _ := strings.Cut(value, " ")
	ms, err := strconv.ParseUint(digits, 10, 32)
	return time.Duration(ms) * time.Millisecond, id, err == nil && ms > 0
}
