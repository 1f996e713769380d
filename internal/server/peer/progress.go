package peer

import (
	"net/http"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

const (
	// slowCallAge is the age from which a call is slow. With a smaller value, the ordinary traffic of a fast link
	// would hide that another call is stuck.
	slowCallAge = 500 * time.Millisecond

	// maxLinkShares is the number of transfers with which a write may have to share the narrowest link, including its
	// own replication. A larger value waits longer for a leader whose handler hangs.
	maxLinkShares = 16
)

// reportingClient passes the stall limit of a call to the other member, which then reports its progress.
type reportingClient struct{ pool *Pool }

// Do implements connect.HTTPClient.
func (c reportingClient) Do(r *http.Request) (*http.Response, error) {
	limit, ok := progress.StallLimit(r.Context())
	if !ok {
		return c.pool.httpClient.Do(r)
	}

	// A stuck leader sends reports too. So they count only while the size of the request explains its duration.
	began := time.Now()
	transferTime := maxLinkShares * progress.MinMemberRate.TimeFor(r.ContentLength)
	onProgress := func() {
		if age := time.Since(began); slowCallAge <= age && age < transferTime {
			c.pool.mu.Lock()
			defer c.pool.mu.Unlock()
			c.pool.slowCallAt = time.Now()
		}
	}
	return attempt.Do(c.pool.httpClient, r, attempt.Options{Kind: attempt.Upload, Limit: limit, OnProgress: onProgress})
}

// SlowCallAt returns when a large and slow call last made progress, or the zero time.
func (p *Pool) SlowCallAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.slowCallAt
}
