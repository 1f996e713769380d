package listener

import (
	"cmp"
	"container/list"
	"net"
	"net/http"
	"net/netip"
	"sync"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// DefaultMaxConnections is the default limit on client connections. Each takes about 20 KiB of
	// buffers and stack, or 160 MiB in total. The default never exceeds half of the process's limit
	// on open files.
	DefaultMaxConnections = 8192

	// maxMemberConns bounds the member connections that are exempt from the client limits. A member
	// needs at most 128 connections for requests and a few for Raft. The bound exists because
	// without TLS any client can claim to be a member.
	maxMemberConns = 1024

	// maxOverflowConns is how many connections may be accepted beyond the connection limit. Members
	// are exempt from that limit, but a connection is recognised as a member's only by its first
	// request.
	maxOverflowConns = 64
)

// connLimiter limits connections in total and per host. At a limit, a new connection evicts the
// longest-idle connection of the host with the most connections. A host that opens many idle
// connections thus evicts only its own. If no connection is idle, the new connection is accepted as
// an overflow connection or closed.
//
// Connections of members are exempt, because Raft must not depend on the number of clients.
type connLimiter struct {
	maxConns, maxConnsPerHost int

	mu              sync.Mutex // guards the fields below
	clientConnCount int
	memberConnCount int
	connsByHost     map[string]*hostConns
	evictedCount    uint64
	rejectedCount   uint64
}

// hostConns holds the connections of one host.
type hostConns struct {
	openCount int
	idleConns *list.List // the host's idle connections, as *trackedConn; the longest idle is at the front
}

// trackedConn is a connection that a connLimiter counts.
type trackedConn struct {
	net.Conn
	limiter *connLimiter
	host    string

	// limiter.mu guards the fields below.
	idleListElement     *list.Element // non-nil while the connection waits for a request
	countedAsClient     bool
	isMember            bool
	isAcceptedOverLimit bool // accepted beyond the connection limit, in case it comes from a member
}

// newConnLimiter returns a limiter with a total and a per-host limit. For both, 0 selects the
// default and a negative value disables the limit.
func newConnLimiter(limit, hostLimit int) *connLimiter {
	const unlimited = 1 << 30
	if limit == 0 {
		limit = DefaultMaxConnections
		if files := maxOpenFiles(); files > 0 {
			limit = min(limit, max(64, files/2))
		}
	}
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
		victim = l.evictLongestIdle(l.busiestHostWithIdleConn())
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
	c.idleListElement = h.idleConns.PushBack(c)
	l.mu.Unlock()
	if victim != nil {
		_ = victim.Conn.Close() // the goroutine that serves the evicted connection exits on its next read
	}
	return c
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

// busiestHostWithIdleConn returns the host with the most connections, among the hosts that have an
// idle connection, or nil. The caller holds mu.
func (l *connLimiter) busiestHostWithIdleConn() *hostConns {
	var largest *hostConns
	for _, h := range l.connsByHost {
		if h.idleConns.Len() > 0 && (largest == nil || h.openCount > largest.openCount) {
			largest = h
		}
	}
	return largest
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
	h := l.connsByHost[c.host]
	if c.idleListElement != nil {
		h.idleConns.Remove(c.idleListElement)
		c.idleListElement = nil
	}
	l.clientConnCount--
	if h.openCount--; h.openCount == 0 {
		delete(l.connsByHost, c.host)
	}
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
		l.connsByHost[c.host].idleConns.Remove(c.idleListElement)
		c.idleListElement = nil
	}
}

// markIdle appends c to the idle list. The caller holds mu.
func (l *connLimiter) markIdle(c *trackedConn) {
	if c.countedAsClient && c.idleListElement == nil {
		c.idleListElement = l.connsByHost[c.host].idleConns.PushBack(c)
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
