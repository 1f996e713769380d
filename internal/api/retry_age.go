package api

import (
	"net/http"
	"strconv"
	"time"
)

// MaxRequestIDRetryTime is how long a client may retry a request ID. It is half of storage.RequestMemory. The
// rest allows for an attempt that is delayed on its way.
const MaxRequestIDRetryTime = 5 * time.Minute

// retryAgeHeader marks a request that is retried because no response arrived. Its value is the
// milliseconds since the first attempt. The header affects only the response, which may then also
// report the changes that the first attempt made.
const retryAgeHeader = "Dmt-Repeated-Ms"

// SetRepeated marks a request as a retry. since is the time since the first attempt.
func SetRepeated(h http.Header, since time.Duration) {
	h.Set(retryAgeHeader, strconv.FormatInt(since.Milliseconds(), 10))
}

// RetryAge returns the time since the first attempt of a retried request. ok is false if the header
// is missing or malformed.
func RetryAge(h http.Header) (since time.Duration, ok bool) {
	ms, err := strconv.ParseUint(h.Get(retryAgeHeader), 10, 32)
	return time.Duration(ms) * time.Millisecond, err == nil
}
