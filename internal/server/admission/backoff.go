package admission

import (
	"net/http"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

// maxWriteWait limits how long an overloaded member holds a large write before rejecting it. A longer
// wait absorbs longer bursts and slows down retries more. OpenTelemetry SDKs time out after 10 s and
// send no timeout header, so the wait must be well below 10 s.
const maxWriteWait = 3 * time.Second

// remainingWait returns how much longer a large write may be held. It leaves half of the client's
// timeout for the commit.
func (res *requestResources) remainingWait(r *http.Request) time.Duration {
	limit := maxWriteWait
	if c := res.controller; c.requestCount.Load() > c.maxRequests/2 {
		limit /= 3 // waiting writes must leave requests in flight for queries and small writes
	}
	if timeout, ok := timeoutFromHeader(r.Header); ok {
		limit = min(limit, timeout/2)
	}
	if wait, ok := progress.WaitLimit(r.Context()); ok {
		limit = min(limit, wait/2)
	}
	return limit - time.Since(res.bufferedAt)
}

// rejectWrite returns the overload error for a large write. It waits before returning, to slow down
// clients that retry at once. Their retries would take CPU time from the admitted writes.
//
// The wait is subtracted from Retry-After, so clients that honour that header lose no time.
func (res *requestResources) rejectWrite(r *http.Request, size int64) *connect.Error {
	res.release()
	c := res.controller
	delay := max(c.writeLimiter.scheduleRetry(size)-time.Since(res.bufferedAt), shortRetryDelay)
	responseDelay := min(delay-shortRetryDelay, res.remainingWait(r))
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
