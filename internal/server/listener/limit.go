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
	// DefaultMaxConnections take 160 MiB, at about 20 KiB of buffers and stack each. The
	// default is lowered to half the limit on open files if that is less.
	DefaultMaxConnections = 8192

	// maxMemberConns bounds the connections of members that are exempt from the limits.
	// A member needs at most 128 for requests and a few for Raft. The bound exists
	// because anyone can claim to be a member without TLS.
	maxMemberConns = 1024

	// spareConns are accepted beyond the limit, so that their first request can show
	// whether they come from a member.
	spareConns = 64
)

// connLimiter limits connections in total and per host. At a limit, a new connection
// evicts the longest-idle one of the host that has the most. A host that opens many
// silent connections thus evicts only its own. If none is idle, the new connection
// becomes a spare or is rejected.
//
// Connections of members are exempt: Raft must not depend on the number of clients.
type connLimiter struct {
	limit, hostLimit int

	mu       sync.Mutex // guards the fields below
	open     int        // excludes members
	members  int
	hosts    map[string]*hostConns
	evicted  uint64
	rejected uint64
}

// hostConns holds the connections of one host.
type hostConns struct {
	open int
	idle *list.List // of *conn, longest idle first
}

// conn is a tracked connection.
type conn struct {
	net.Conn
	limiter *connLimiter
	host    string

	// limiter.mu guards the fields below.
	idleElem *list.Element // non-nil while waiting for a request
	counted  bool
	member   bool
	spare    bool // accepted beyond the limit; see spareConns
}

// newConnLimiter takes the limits of Config: 0 is the default, negative is
// unlimited.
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
		_ = nc.Close() // nothing was read from it
	}
}

// hostOf returns the key for the per-host limit. For IPv6 that is the /64, which one
// subscriber usually owns.
func hostOf(addr net.Addr) string {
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

// admit tracks a new connection and evicts another if necessary. It returns nil to
// reject it.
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
		_ = victim.Conn.Close() // its goroutine exits on the next read
	}
	return c
}

// hasSpare reports whether host may open a spare connection. mu is held.
func (l *connLimiter) hasSpare(host string) bool {
	h := l.hosts[host]
	return l.open < l.limit+spareConns && (h == nil || h.open < l.hostLimit+spareConns)
}

// evict untracks and returns the longest-idle connection of h, or nil. The caller
// closes it. mu is held.
func (l *connLimiter) evict(h *hostConns) *conn {
	if h == nil || h.idle.Len() == 0 {
		return nil
	}
	c := h.idle.Front().Value.(*conn)
	l.untrack(c)
	l.evicted++
	return c
}

// largestIdleHost returns the host with the most connections among those with an
// idle one, or nil. mu is held.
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

// markActive removes c from the idle list. mu is held.
func (l *connLimiter) markActive(c *conn) {
	if c.idleElem != nil {
		l.hosts[c.host].idle.Remove(c.idleElem)
		c.idleElem = nil
	}
}

// markIdle appends c to the idle list. mu is held.
func (l *connLimiter) markIdle(c *conn) {
	if c.counted && c.idleElem == nil {
		c.idleElem = l.hosts[c.host].idle.PushBack(c)
	}
}

// markMember exempts c from the limits, up to maxMemberConns. mu is held.
func (l *connLimiter) markMember(c *conn) {
	if c.member || l.members >= maxMemberConns {
		return
	}
	l.untrack(c)
	c.member, c.spare = true, false
	l.members++
}

// connKey is the context key of a request's *conn.
type connKey struct{}

// wrap implements Listener.Wrap.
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
			c.spare = false // capacity has become free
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
