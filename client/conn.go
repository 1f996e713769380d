package client

import (
	"cmp"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"
)

// conn is the client's connection to a cluster as a whole. It chooses a member for each request,
// retries and fails over, and tracks whether the cluster responds and accepts the client's token.
// It is shared by batches, queries and admin commands, and is safe for concurrent use.
type conn struct {
	members   *memberList
	transport *transport
	log       *slog.Logger
	timeout   time.Duration  // limit for one attempt
	onDenied  func(error)    // Options.OnDenied; may be nil
	random    func() float64 // returns a random number in [0, 1)

	mu          sync.Mutex    // guards the fields below
	lastErr     error         // error of the last failed attempt; nil after a success
	deniedErr   error         // last authorisation error for a batch; nil once a batch gets through
	wakeRetries chan struct{} // closed and replaced to shorten all current back-offs
	retries     uint64        // counter for Stats.Retries
}

// newConn validates the addresses and reads the token. It does not use the network.
func newConn(addrs []string, o *Options) (*conn, error) {
	token, err := newCredential(o)
	if err != nil {
		return nil, err
	}
	t := newTransport(o, token)
	members, err := newMemberList(addrs, t)
	if err != nil {
		return nil, err
	}
	return &conn{
		members:     members,
		transport:   t,
		log:         o.Logger,
		timeout:     o.Timeout,
		onDenied:    o.OnDenied,
		random:      rand.Float64,
		wakeRetries: make(chan struct{}),
	}, nil
}

// close closes the idle network connections, unless the caller supplied the HTTP client.
func (c *conn) close() { c.transport.close() }

// fillStats sets the counters of requests in s.
func (c *conn) fillStats(s *Stats) {
	s.BytesSent, s.Requests = c.transport.bytesSent.Load(), c.transport.requests.Load()
	c.mu.Lock()
	defer c.mu.Unlock()
	s.Retries = c.retries
}

// lastError returns the reason why requests currently fail, or nil. It prefers an authorisation
// error, since any other error may concern just one member that is down.
func (c *conn) lastError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.deniedErr, c.lastErr)
}

// shortenBackoffs makes all sleeping retries run soon.
func (c *conn) shortenBackoffs() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shortenBackoffsLocked()
}

func (c *conn) shortenBackoffsLocked() {
	close(c.wakeRetries)
	c.wakeRetries = make(chan struct{})
}

// recordFailure counts a retry, logs the start of an outage, and keeps err for UnsentError.
func (c *conn) recordFailure(err error, p retryPolicy) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.retries++
	switch {
	case classify(err).outcome != outcomeDenied:
		if c.lastErr == nil {
			c.log.Warn("cluster does not respond, retrying", "error", err)
		}
		c.lastErr = err
	case p.foreground: // the caller gets the error itself
	default:
		// Queries may still succeed with this token, so only an ingest request clears deniedErr.
		if c.deniedErr == nil {
			c.log.Warn("cluster denies this client write access, keeping its values and retrying", "error", err)
		}
		c.deniedErr = err
	}
}

// reportDenial calls OnDenied for the nth denial of a background request. A single member
// may not know a new token yet, so each of them gets a try first.
func (c *conn) reportDenial(err error, p retryPolicy, n int) {
	if !p.foreground && n >= len(c.members.list) && c.onDenied != nil {
		c.onDenied(err)
	}
}

// clearDenial records that the cluster accepts the client's token for ingestion again.
func (c *conn) clearDenial() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.deniedErr != nil {
		c.deniedErr = nil
		c.log.Info("cluster grants this client write access again")
		c.shortenBackoffsLocked()
	}
}

// recordSuccess records the end of an outage, and wakes the requests that are backing off.
func (c *conn) recordSuccess() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastErr != nil {
		c.lastErr = nil
		c.log.Info("cluster responds again")
		c.shortenBackoffsLocked()
	}
}
