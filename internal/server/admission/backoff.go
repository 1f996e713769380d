package admission

import (
	"net/http"
	"strconv"
	"time"

	"connectrpc.com/connect"
)

// maxRejectionDelay limits how long an overloaded member holds a write before it sends the
// rejection, measured from the write's arrival. A longer delay slows down retries. It must stay
// well below the 10 s timeout of OpenTelemetry SDKs, which send no timeout header.
const maxRejectionDelay = 3 * time.Second

// rejectWrite returns the overload error for a large write, after a delay.
//
// Receiving a body only to reject it takes CPU time from the admitted writes. The member therefore
// waits for the first part of the retry delay itself, before it responds. That slows down clients
// that retry at once, and adds no delay for clients that honour Retry-After.
func (res *requestAdmissionState) rejectWrite(r *http.Request, size int64) *connect.Error {
	res.release()
	c := res.controller
	delay, limit := c.writeLimiter.scheduleRetry(size), maxRejectionDelay
	if timeout, ok := timeoutFromHeader(r.Header); ok {
		limit = min(limit, timeout-timeout/10) // respond before the client's timeout
	}
	responseDelay := min(delay-shortRetryDelay, limit-time.Since(res.arrivedAt))
	// Delay the response only while at most half of the request limit is in use, so that delayed
	// rejections cannot lock out other requests.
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
