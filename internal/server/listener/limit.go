package listener

import (
	"cmp"
	"container/list"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// baseMaxConns is the default limit on client connections of a member with little memory.
	baseMaxConns = 8192

	// connBytes is the resident memory of an idle connection: its buffers and stack, and the garbage
	// that the collector allows for them.
	connBytes = 48 << 10

	// maxMemberConns bounds the member connections that are exempt from the client limits. A member
	// needs at most 128 connections for requests and a few for Raft. The bound exists because
	// without TLS any client can claim to be a member.
	maxMemberConns = 1024

	// maxOverflowConns is how many connections may be accepted beyond the connection limit. Members
	// are exempt from that limit, but a connection is recognised as a member's only by its first
	// request.
	maxOverflowConns = 64

	// dormantAfter is the idle time after which a connection is the first to be evicted. With a larger value, a fleet
	// that flushes rarely displaces the connections of proxies and other busy hosts. With a smaller one, a host that
	// keeps opening connections displaces more nodes.
	dormantAfter = 90 * time.Second
)

// connLimiter limits connections in total and per host. At a limit, a new connection evicts the
// longest-idle connection of the host with the most connections. A host that opens many idle
// connections thus evicts only its own, and dormant ones. If no connection is idle, the new connection is accepted as
// an overflow connection or closed.
//
// Connections of members are exempt, because Raft must not depend on the number of clients.
type connLimiter struct {
	maxConns, maxConnsPerHost int

	mu              sync.Mutex // guards the fields below
	clientConnCount int
	memberConnCount int
	connsByHost     map[string]*hostConns
	evictableHosts  hostRanking
	idleConns       list.List // those of all hosts, in the order of hostConns.idleConns
	evictedCount    uint64
	rejectedCount   uint64
}

// hostConns holds the connections of one host.
type hostConns struct {
	openCount int
	idleConns *list.List // the host's idle connections, as *trackedConn; the longest idle is at the front

	rank        int           // the openCount under which hostRanking lists the host
	rankElement *list.Element // nil while the host has no idle connection
}

// hostRanking orders the hosts that have an idle connection by their number of connections. Its cost
// does not depend on the number of hosts.
type hostRanking struct {
	byCount  []*list.List // the *hostConns with each openCount; the longest unchanged is at the front
	maxCount int          // no list beyond this index has a host
}

// update must be called after each change to the connections of h.
func (r *hostRanking) update(h *hostConns) {
	if h.rankElement != nil {
		r.byCount[h.rank].Remove(h.rankElement)
		h.rankElement = nil
	}
	if h.idleConns.Len() == 0 {
		return
	}
	for len(r.byCount) <= h.openCount {
		r.byCount = append(r.byCount, list.New())
	}
	h.rank, h.rankElement = h.openCount, r.byCount[h.openCount].PushBack(h)
	r.maxCount = max(r.maxCount, h.rank)
}

// busiest returns the host with the most connections, or nil. Among equals it returns the one that
// has been quiet for longest, which spares connections whose first request is still on its way.
func (r *hostRanking) busiest() *hostConns {
	for ; r.maxCount > 0; r.maxCount-- {
		if first := r.byCount[r.maxCount].Front(); first != nil {
			return first.Value.(*hostConns)
		}
	}
	return nil
}

// trackedConn is a connection that a connLimiter counts.
type trackedConn struct {
	net.Conn
	limiter *connLimiter
	host    string

	hasRequest atomic.Bool // the headers have arrived, and the response is not complete
	isQuiet    atomic.Bool // the connection has attempt.QuietKeepAlive
	mayLinger  atomic.Bool // the next wait for a request may last for attempt.IdleTimeout

	// limiter.mu guards the fields below.
	idleListElement     *list.Element // non-nil while the connection waits for a request
	allIdleListElement  *list.Element // the same for connLimiter.idleConns
	idleSince           time.Time
	countedAsClient     bool
	isMember            bool
	isAcceptedOverLimit bool // accepted beyond the connection limit, in case it comes from a member
}

// defaultMaxConns returns the default limit on client connections, given the memory for them and the
// limit on open files. Either is 0 if it is unknown.
func defaultMaxConns(memoryBytes int64, maxFiles int) int {
	limit := max(baseMaxConns, int(memoryBytes/connBytes))
	if maxFiles > 0 {
		return min(limit, max(64, maxFiles/2))
	}
	return limit
}

// newConnLimiter returns a limiter with a total and a per-host limit. A negative value disables a
// limit, and a hostLimit of 0 means half of the total.
func newConnLimiter(limit, hostLimit int) *connLimiter {
	const unlimited = 1 << 30
	if limit < 0 {
		limit = unlimited
	}
	hostLimit = cmp.Or(hostLimit, max(1, limit/2))
	if hostLimit < 0 {
		hostLimit = unlimited
	}
	return &connLimiter{maxConns: limit, maxConnsPerHost: hostLimit, connsByHost: make(map[string]*hostConns)}
}

// limitedListener passes new connections through a connLimiter.
type limitedListener struct {
	net.Listener
	limiter *connLimiter
}

// Accept returns the next admitted connection.
func (l limitedListener) Accept() (net.Conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.limiter.admit(nc); c != nil {
			return c, nil
		}
		_ = nc.Close() // the connection is rejected, so a close error does not matter
	}
}

// perHostLimitKey returns the key for the per-host limit. For IPv6 the key is the /64 prefix, which
// usually belongs to one subscriber.
func perHostLimitKey(addr net.Addr) string {
	ap, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return "" // all addresses other than TCP share one key
	}
	ip := ap.Addr().Unmap().WithZone("")
	if ip.Is6() {
		if p, err := ip.Prefix(64); err == nil {
			return p.String()
		}
	}
	return ip.String()
}

// admit starts tracking a new connection, and evicts an idle connection if necessary. It returns
// nil if the new connection must be rejected.
func (l *connLimiter) admit(nc net.Conn) *trackedConn {
	c := &trackedConn{Conn: nc, limiter: l, host: perHostLimitKey(nc.RemoteAddr()), countedAsClient: true}
	l.mu.Lock()
	var victim *trackedConn
	if h := l.connsByHost[c.host]; h != nil && h.openCount >= l.maxConnsPerHost {
		victim = l.evictLongestIdle(h)
		c.isAcceptedOverLimit = victim == nil
	} else if l.clientConnCount >= l.maxConns {
		victim = l.evictLongestIdle(l.pickHostToEvict())
		c.isAcceptedOverLimit = victim == nil
	}
	if c.isAcceptedOverLimit && !l.canAcceptOverLimit(c.host) {
		l.rejectedCount++
		l.mu.Unlock()
		return nil
	}
	h := l.connsByHost[c.host]
	if h == nil {
		h = &hostConns{idleConns: list.New()}
		l.connsByHost[c.host] = h
	}
	h.openCount++
	l.clientConnCount++
	l.markIdle(c)
	l.mu.Unlock()
	if victim != nil {
		_ = victim.Conn.Close() // the goroutine that serves the evicted connection exits on its next read
	}
	return c
}

// pickHostToEvict returns the host that yields a connection at the total limit, or nil. The caller holds mu.
func (l *connLimiter) pickHostToEvict() *hostConns {
	if first := l.idleConns.Front(); first != nil {
		if c := first.Value.(*trackedConn); time.Since(c.idleSince) > dormantAfter {
			return l.connsByHost[c.host]
		}
	}
	return l.evictableHosts.busiest()
}

// canAcceptOverLimit reports whether host may open a connection beyond the limits. The caller
// holds mu.
func (l *connLimiter) canAcceptOverLimit(host string) bool {
	h := l.connsByHost[host]
	return l.clientConnCount < l.maxConns+maxOverflowConns && (h == nil || h.openCount < l.maxConnsPerHost+maxOverflowConns)
}

// evictLongestIdle stops tracking the longest-idle connection of h and returns it, or nil if h has
// no idle connection. The caller holds mu, and closes the connection.
func (l *connLimiter) evictLongestIdle(h *hostConns) *trackedConn {
	if h == nil || h.idleConns.Len() == 0 {
		return nil
	}
	c := h.idleConns.Front().Value.(*trackedConn)
	l.untrack(c)
	l.evictedCount++
	return c
}

// untrack stops counting a connection. The caller holds mu.
func (l *connLimiter) untrack(c *trackedConn) {
	if c.isMember {
		c.isMember = false
		l.memberConnCount--
	}
	if !c.countedAsClient {
		return
	}
	c.countedAsClient = false
	l.markActive(c)
	l.clientConnCount--
	h := l.connsByHost[c.host]
	if h.openCount--; h.openCount == 0 {
		delete(l.connsByHost, c.host)
	}
	l.evictableHosts.update(h)
}

// Read closes the connection if the headers of a request do not arrive in time. Otherwise net/http would take a
// partial line for a malformed request, and its status 400 would make the sender drop its values.
func (c *trackedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)

	// An http.Server has one idle timeout for all connections.
	if !c.hasRequest.Load() && c.mayLinger.Swap(false) && errors.Is(err, os.ErrDeadlineExceeded) {
		_ = c.SetReadDeadline(time.Now().Add(attempt.IdleTimeout - IdleTimeout)) // after an error, the read fails too
		n, err = c.Conn.Read(p)
	}

	if errors.Is(err, os.ErrDeadlineExceeded) && !c.hasRequest.Load() {
		_ = c.Close() // the timeout is the error to report
	}
	return n, err
}

// Close removes the connection from the limiter's counts and closes it.
func (c *trackedConn) Close() error {
	c.limiter.mu.Lock()
	c.limiter.untrack(c)
	c.limiter.mu.Unlock()
	return c.Conn.Close()
}

// setState applies a state change reported by net/http.
func (l *connLimiter) setState(nc net.Conn, state http.ConnState) {
	c, ok := unwrapConn(nc)
	if !ok {
		return
	}
	c.hasRequest.Store(state == http.StateActive || state == http.StateHijacked)

	l.mu.Lock()
	defer l.mu.Unlock()
	switch state {
	case http.StateActive:
		l.markActive(c)
	case http.StateIdle:
		l.markIdle(c)
	case http.StateHijacked: // only Raft hijacks connections, and it closes them itself
		l.markMember(c)
	case http.StateClosed:
		l.untrack(c)
	}
}

// markActive removes c from the idle list. The caller holds mu.
func (l *connLimiter) markActive(c *trackedConn) {
	if c.idleListElement != nil {
		h := l.connsByHost[c.host]
		h.idleConns.Remove(c.idleListElement)
		l.idleConns.Remove(c.allIdleListElement)
		c.idleListElement, c.allIdleListElement = nil, nil
		l.evictableHosts.update(h)
	}
}

// markIdle appends c to the idle list. The caller holds mu.
func (l *connLimiter) markIdle(c *trackedConn) {
	if c.countedAsClient && c.idleListElement == nil {
		h := l.connsByHost[c.host]
		c.idleListElement, c.allIdleListElement = h.idleConns.PushBack(c), l.idleConns.PushBack(c)
		c.idleSince = time.Now()
		l.evictableHosts.update(h)
	}
}

// markMember exempts c from the limits, unless maxMemberConns connections are already exempt. The
// caller holds mu.
func (l *connLimiter) markMember(c *trackedConn) {
	if c.isMember || l.memberConnCount >= maxMemberConns {
		return
	}
	l.untrack(c)
	c.isMember, c.isAcceptedOverLimit = true, false
	l.memberConnCount++
}

// connContextKey is the context key of a request's *trackedConn.
type connContextKey struct{}

// wrapHandler implements Listener.Wrap.
func (l *connLimiter) wrapHandler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, _ := r.Context().Value(connContextKey{}).(*trackedConn)
		if c == nil {
			next.ServeHTTP(w, r)
			return
		}
		rt := route.FromContext(r.Context())
		l.mu.Lock()
		if !c.isMember && (rt.Permission == route.Member || api.IsForwarded(r.Header)) {
			l.markMember(c)
		}
		if h := l.connsByHost[c.host]; c.isAcceptedOverLimit && c.countedAsClient && l.clientConnCount <= l.maxConns && h.openCount <= l.maxConnsPerHost {
			c.isAcceptedOverLimit = false // capacity has become free, so the connection is now within the limits
		}
		overflow := c.isAcceptedOverLimit
		reject := overflow && rt.Kind != route.Probe
		if reject {
			l.rejectedCount++
		}
		l.mu.Unlock()
		if overflow {
			w.Header().Set("Connection", "close")
		}
		if reject {
			route.Reject(w, r, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, Limit: "connections", RetryAfterMs: api.ShortRetryMs},
				"overloaded: too many connections; retry later"))
			return
		}
		next.ServeHTTP(w, r)
	})
}

func (l *connLimiter) stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Stats{Clients: l.clientConnCount, Members: l.memberConnCount, Evicted: l.evictedCount, Rejected: l.rejectedCount}
}
