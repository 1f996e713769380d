package client

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"
)

// clusterConn is the client's connection to a cluster as a whole. It chooses a member for each request,
// retries and fails over, and tracks whether the cluster responds and accepts the client's token.
// It is shared by batches, queries and admin commands, and is safe for concurrent use.
type clusterConn struct {
	members       *memberList
	discovery     *discovery
	transport     *httpTransport
	log           *slog.Logger
	uploads       *uploadWindow
	stallLimit    time.Duration  // Options.Timeout
	onTokenDenied func(error)    // Options.OnDenied; may be nil
	randomFloat   func() float64 // returns a random number in [0, 1)

	mu               sync.Mutex    // guards the fields below
	lastErr          error         // error of the last failed attempt; nil after a success
	lastAuthErr      error         // last authorisation error for a batch; nil once the cluster accepts the token again
	backoffInterrupt chan struct{} // closed and replaced to cut short the back-off of all waiting retries
	retryCount       uint64        // counter for Stats.Retries
}

// newClusterConn validates the addresses and reads the token. It does not use the network.
func newClusterConn(addrs []string, o *Options) (*clusterConn, error) {
	token, err := newTokenCredential(o)
	if err != nil {
		return nil, err
	}
	t := newHTTPTransport(o, token)
	members, err := newMemberList(addrs, t)
	if err != nil {
		return nil, err
	}
	c := &clusterConn{
		members:          members,
		transport:        t,
		log:              o.Logger,
		uploads:          newUploadWindow(o.Timeout),
		stallLimit:       o.Timeout,
		onTokenDenied:    o.OnDenied,
		randomFloat:      rand.Float64,
		backoffInterrupt: make(chan struct{}),
	}
	c.discovery = newDiscovery(members, t, o, c.shortenBackoffs)
	return c, nil
}

// close stops the probes, and closes the idle network connections unless the caller supplied the HTTP client.
func (c *clusterConn) close() {
	c.discovery.close()
	c.transport.close()
}

// pickMember returns the member for the next attempt. The context turn ends when requests move from the
// configured members to learned ones, or back. The caller should then abort the attempt, and pick again.
func (c *clusterConn) pickMember() (m *member, turn context.Context) {
	m, turn = c.discovery.pickFallback()
	if m == nil {
		m = c.members.pickForNextAttempt()
	}
	return m, turn
}

// markFailed switches to the next member after a request to m has failed, unless m is no longer in use.
func (c *clusterConn) markFailed(m *member) {
	c.discovery.markFailed(m)
	c.members.markFailed(m)
}

// fillStats sets the counters of requests in s.
func (c *clusterConn) fillStats(s *Stats) {
	s.BytesSent, s.Requests = c.transport.bytesSent.Load(), c.transport.ingestRequestCount.Load()
	c.mu.Lock()
	defer c.mu.Unlock()
	s.Retries = c.retryCount
}

// lastError returns the reason why requests currently fail, or nil. It prefers an authorisation
// error, since any other error may come from a single member that is down.
func (c *clusterConn) lastError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.lastAuthErr, c.lastErr)
}

// shortenBackoffs makes all sleeping retries run soon.
func (c *clusterConn) shortenBackoffs() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shortenBackoffsLocked()
}

func (c *clusterConn) shortenBackoffsLocked() {
	close(c.backoffInterrupt)
	c.backoffInterrupt = make(chan struct{})
}

// recordFailure counts a retry, logs the start of an outage, and keeps err for UnsentError.
func (c *clusterConn) recordFailure(err error, p retryPolicy) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.retryCount++
	switch {
	case classifyError(err).kind != failureDenied:
		if c.lastErr == nil {
			c.log.Warn("cluster does not respond, retrying", "error", err)
		}
		c.lastErr = err
	// a query or command returns an authorisation error to its caller, so do not log or store it
	case p.isForeground:
	default:
		// Keep this error apart from lastErr, which any successful request clears. With a read-only
		// token, queries succeed while batches keep failing.
		if c.lastAuthErr == nil {
			c.log.Warn("cluster denies this client write access, keeping its values and retrying", "error", err)
		}
		c.lastAuthErr = err
	}
}

// reportAuthError calls Options.OnDenied for an authorisation error of a background request. It
// does nothing until the request has had as many such errors as there are members, because one
// member may not have applied a new token yet.
func (c *clusterConn) reportAuthError(err error, p retryPolicy, errorCount int) {
	if !p.isForeground && errorCount >= len(c.members.members) && c.onTokenDenied != nil {
		c.onTokenDenied(err)
	}
}

// clearAuthError records that the cluster accepts the client's token for ingestion again.
func (c *clusterConn) clearAuthError() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastAuthErr != nil {
		c.lastAuthErr = nil
		c.log.Info("cluster grants this client write access again")
		c.shortenBackoffsLocked()
	}
}

// recordRequestSuccess records the end of an outage, and wakes the requests that are backing off.
func (c *clusterConn) recordRequestSuccess() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastErr != nil {
		c.lastErr = nil
		c.log.Info("cluster responds again")
		c.shortenBackoffsLocked()
	}
}
