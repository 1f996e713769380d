package admission

import (
	"net/http"
	"strconv"
	"time"

	"connectrpc.com/connect"
)

// maxRejectionDelay limits how long an overloaded member delays the rejection of a write, counted
// from the write's arrival. A longer delay slows down retries more. OpenTelemetry SDKs time out
// after 10 s and send no timeout header, so the delay must be well below 10 s.
const maxRejectionDelay = 3 * time.Second

// rejectWrite returns the overload error for a large write. It waits before returning, to slow down
// clients that retry at once. Their retries would take CPU time from the admitted writes.
//
// The wait is subtracted from Retry-After, so clients that honour that header lose no time.
func (res *requestResources) rejectWrite(r *http.Request, size int64) *connect.Error {
	res.release()
	c := res.controller
	delay, limit := c.writeLimiter.scheduleRetry(size), maxRejectionDelay
	if timeout, ok := timeoutFromHeader(r.Header); ok {
		limit = min(limit, timeout-timeout/10) // respond before the client's timeout
	}
	responseDelay := min(delay-shortRetryDelay, limit-time.Since(res.arrivedAt))
	// A delayed rejection still counts as a request in flight. Skip the delay when more than half
	// of maxRequests is in use, so that other requests are not locked out.
	if responseDelay > 0 && c.requestCount.Load() <= c.maxRequests/2 {
		select {
		case <-time.After(responseDelay):
			delay -= responseDelay
		case <-r.Context().Done():
		}
	}
	return errOverloaded(delay, "writes arrive faster than the cluster stores them")
}

// grpcTimeUnits maps the unit suffixes of the Grpc-Timeout header to the suffixes of
// time.ParseDuration.
var grpcTimeUnits = map[byte]string{'H': "h", 'M': "m", 'S': "s", 'm': "ms", 'u': "us", 'n': "ns"}

// timeoutFromHeader returns the timeout in the header of a Connect or gRPC request.
func timeoutFromHeader(h http.Header) (time.Duration, bool) {
	if v := h.Get("Grpc-Timeout"); v != "" {
		timeout, err := time.ParseDuration(v[:len(v)-1] + grpcTimeUnits[v[len(v)-1]])
		return timeout, err == nil && timeout >= 0
	}
	ms, err := strconv.ParseUint(h.Get("Connect-Timeout-Ms"), 10, 32)
	return time.Duration(ms) * time.Millisecond, err == nil
}
