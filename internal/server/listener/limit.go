package listener

import (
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
	// DefaultMaxConnections at some 20 KiB each, read and write buffers and stacks,
	// are 160 MiB. It is half of the files that the process may open where that is
	// less.
	DefaultMaxConnections = 8192

	// maxMemberConns of other members count for no limit. Each of them keeps at most
	// 128 for requests and a few for Raft. Without TLS everybody can say to be a
	// member, so that more than these count as others do.
	maxMemberConns = 1024

	// spareConns are let in beyond the limit, to show with their first request
	// whether they are a member's.
	spareConns = 64
)

// connLimiter bounds the connections of one member, all together and from one address.
// A new one takes the place of one that waits, for its first or its next request:
// the one that has waited longest of the address with the most. So who opens
// connections and is silent cuts his own, and everybody else gets in. Where nobody
// waits, a new one is refused.
//
// Connections of members are outside of all that: Raft must not depend on how many
// clients there are.
type connLimiter struct {
	limit, hostLimit int

	mu       sync.Mutex // guards what follows
	open     int        // all that count
	members  int
	hosts    map[string]*hostConns
	evicted  uint64 // for others to get in
	rejected uint64
}

// hostConns are those from one address.
type hostConns struct {
	open int
	idle *list.List // of *conn, the one that has waited longest first
}

// conn is a connection that counts.
type conn struct {
	net.Conn
	limiter *connLimiter
	host    string

	// conns.mu guards what follows.
	idleElem *list.Element // while it waits for a request
	counted  bool
	member   bool
	spare    bool // beyond the limit: it may only turn out to be a member's
}

// newConnLimiter takes the limits of Options: 0 is the default, negative is none.
func newConnLimiter(limit, hostLimit int) *connLimiter {
	const none = 1 << 30
	if limit == 0 {
		limit = DefaultMaxConnections
		if files := maxOpenFiles(); files > 0 {
			limit = min(limit, max(64, files/2))
		}
	}
	if limit < 0 {
		limit = none
	}
	if hostLimit == 0 {
		hostLimit = max(1, limit/2)
	}
	if hostLimit < 0 {
		hostLimit = none
	}
	return &connLimiter{limit: limit, hostLimit: hostLimit, hosts: make(map[string]*hostConns)}
}

// limitedListener accepts what conns lets in.
type limitedListener struct {
	net.Listener
	limiter *connLimiter
}

// Accept returns the next connection that is let in.
func (l limitedListener) Accept() (net.Conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.limiter.admit(nc); c != nil {
			return c, nil
		}
		_ = nc.Close() // nothing was read from it
	}
}

// hostOf is the address that a connection counts for: of IPv6 the /64, which is
// what one household has.
func hostOf(addr net.Addr) string {
	ap, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return "" // not TCP: all such together
	}
	ip := ap.Addr().Unmap().WithZone("")
	if ip.Is6() {
		if p, err := ip.Prefix(64); err == nil {
			return p.String()
		}
	}
	return ip.String()
}

// admit counts a new connection, cutting another one where need be. Nil: it is
// not let in.
func (l *connLimiter) admit(nc net.Conn) *conn {
	c := &conn{Conn: nc, limiter: l, host: hostOf(nc.RemoteAddr()), counted: true}
	l.mu.Lock()
	var victim *conn
	if h := l.hosts[c.host]; h != nil && h.open >= l.hostLimit {
		victim = l.evict(h)
		c.spare = victim == nil
	} else if l.open >= l.limit {
		victim = l.evict(l.largestIdleHost())
		c.spare = victim == nil
	}
	if c.spare && !l.hasSpare(c.host) {
		l.rejected++
		l.mu.Unlock()
		return nil
	}
	h := l.hosts[c.host]
	if h == nil {
		h = &hostConns{idle: list.New()}
		l.hosts[c.host] = h
	}
	h.open++
	l.open++
	c.idleElem = h.idle.PushBack(c)
	l.mu.Unlock()
	if victim != nil {
		_ = victim.Conn.Close() // its goroutine finds out and ends
	}
	return c
}

// hasSpare reports whether one more may be let in beyond the limits. mu is held.
func (l *connLimiter) hasSpare(host string) bool {
	h := l.hosts[host]
	return l.open < l.limit+spareConns && (h == nil || h.open < l.hostLimit+spareConns)
}

// evict stops counting the connection of a host that has waited longest, which
// the caller closes; nil when none waits. mu is held.
func (l *connLimiter) evict(h *hostConns) *conn {
	if h == nil || h.idle.Len() == 0 {
		return nil
	}
	c := h.idle.Front().Value.(*conn)
	l.untrack(c)
	l.evicted++
	return c
}

// largestIdleHost is the host with the most connections of those where one waits; nil
// when none does. mu is held.
func (l *connLimiter) largestIdleHost() *hostConns {
	var largest *hostConns
	for _, h := range l.hosts {
		if h.idle.Len() > 0 && (largest == nil || h.open > largest.open) {
			largest = h
		}
	}
	return largest
}

// untrack stops counting a connection. mu is held.
func (l *connLimiter) untrack(c *conn) {
	if c.member {
		c.member = false
		l.members--
	}
	if !c.counted {
		return
	}
	c.counted = false
	h := l.hosts[c.host]
	if c.idleElem != nil {
		h.idle.Remove(c.idleElem)
		c.idleElem = nil
	}
	l.open--
	if h.open--; h.open == 0 {
		delete(l.hosts, c.host)
	}
}

// Close stops counting and closes.
func (c *conn) Close() error {
	c.limiter.mu.Lock()
	c.limiter.untrack(c)
	c.limiter.mu.Unlock()
	return c.Conn.Close()
}

// setState follows what net/http makes of a connection.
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
	case http.StateHijacked: // by Raft, the only one that does; it closes what it owns
		l.markMember(c)
	case http.StateClosed:
		l.untrack(c)
	}
}

// markActive takes a connection off those that wait. mu is held.
func (l *connLimiter) markActive(c *conn) {
	if c.idleElem != nil {
		l.hosts[c.host].idle.Remove(c.idleElem)
		c.idleElem = nil
	}
}

// markIdle puts it among them again. mu is held.
func (l *connLimiter) markIdle(c *conn) {
	if c.counted && c.idleElem == nil {
		c.idleElem = l.hosts[c.host].idle.PushBack(c)
	}
}

// markMember takes a connection out of the limits, if there are not too many such
// already. mu is held.
func (l *connLimiter) markMember(c *conn) {
	if c.member || l.members >= maxMemberConns {
		return
	}
	l.untrack(c)
	c.member, c.spare = true, false
	l.members++
}

// connKey is where requests find their *conn.
type connKey struct{}

// wrap tells members' requests from others, and ends connections that were let in
// only because they might have been a member's.
func (l *connLimiter) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, _ := r.Context().Value(connKey{}).(*conn)
		if c == nil {
			next.ServeHTTP(w, r)
			return
		}
		rt := route.FromContext(r.Context())
		l.mu.Lock()
		if !c.member && (rt.Permission == route.Member || api.IsForwarded(r.Header)) {
			l.markMember(c)
		}
		if h := l.hosts[c.host]; c.spare && c.counted && l.open <= l.limit && h.open <= l.hostLimit {
			c.spare = false // others have left meanwhile
		}
		spare := c.spare
		reject := spare && rt.Kind != route.Probe
		if reject {
			l.rejected++
		}
		l.mu.Unlock()
		if spare {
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
	return Stats{Clients: l.open, Members: l.members, Evicted: l.evicted, Rejected: l.rejected}
}
