package admission

import (
	"net/http"
	"strconv"
	"time"

	"connectrpc.com/connect"
)

// maxRejectionTime bounds the time from the arrival of a write until its rejection. A
// longer time makes overload cheaper, but nears the timeouts of clients that declare
// none, such as the 10 s of OpenTelemetry SDKs.
const maxRejectionTime = 3 * time.Second

// rejectWrite returns the error for a large write that found no capacity.
//
// Receiving a body only to reject it takes CPU time from the admitted writes. The member
// therefore spends the first part of the retry delay itself, before it responds. That
// slows clients that retry at once, and costs those that honor the delay nothing.
func (t *ticket) rejectWrite(r *http.Request, size int64) *connect.Error {
	t.release()
	c := t.controller
	delay, limit := c.writes.retryDelay(size), maxRejectionTime
	if timeout, ok := declaredTimeout(r.Header); ok {
		limit = min(limit, timeout-timeout/10) // the client should still get the response
	}
	hold := min(delay-shortRetry, limit-time.Since(t.arrived))
	if hold > 0 && c.requests.Load() <= c.maxRequests/2 { // held requests must not lock out others
		select {
		case <-time.After(hold):
			delay -= hold
		case <-r.Context().Done():
		}
	}
	return errOverloaded(delay, "writes arrive faster than the cluster stores them")
}

// grpcTimeUnits maps the suffixes of Grpc-Timeout to those of time.ParseDuration.
var grpcTimeUnits = map[byte]string{'H': "h", 'M': "m", 'S': "s", 'm': "ms", 'u': "us", 'n': "ns"}

// declaredTimeout returns the timeout in the header of a Connect or gRPC request.
func declaredTimeout(h http.Header) (time.Duration, bool) {
	if v := h.Get("Grpc-Timeout"); v != "" {
		timeout, err := time.ParseDuration(v[:len(v)-1] + grpcTimeUnits[v[len(v)-1]])
		return timeout, err == nil && timeout >= 0
	}
	ms, err := strconv.ParseUint(h.Get("Connect-Timeout-Ms"), 10, 32)
	return time.Duration(ms) * time.Millisecond, err == nil
}
