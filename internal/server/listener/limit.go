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

// conns bounds the connections of one member, all together and from one address.
// A new one takes the place of one that waits, for its first or its next request:
// the one that has waited longest of the address with the most. So who opens
// connections and is silent cuts his own, and everybody else gets in. Where nobody
// waits, a new one is refused.
//
// Connections of members are outside of all that: Raft must not depend on how many
// clients there are.
type conns struct {
	most, mostOfOne int

	mu      sync.Mutex // guards what follows
	open    int        // all that count
	members int
	hosts   map[string]*hostConns
	cut     uint64 // for others to get in
	refused uint64
}

// hostConns are those from one address.
type hostConns struct {
	open    int
	waiting *list.List // of *conn, the one that has waited longest first
}

// conn is a connection that counts.
type conn struct {
	net.Conn
	all  *conns
	host string

	// conns.mu guards what follows.
	wait    *list.Element // while it waits for a request
	counted bool
	member  bool
	spare   bool // beyond the limit: it may only turn out to be a member's
}

// newConns takes the limits of Options: 0 is the default, negative is none.
func newConns(most, mostOfOne int) *conns {
	const none = 1 << 30
	if most == 0 {
		most = DefaultMaxConnections
		if files := maxFiles(); files > 0 {
			most = min(most, max(64, files/2))
		}
	}
	if most < 0 {
		most = none
	}
	if mostOfOne == 0 {
		mostOfOne = max(1, most/2)
	}
	if mostOfOne < 0 {
		mostOfOne = none
	}
	return &conns{most: most, mostOfOne: mostOfOne, hosts: make(map[string]*hostConns)}
}

// limitedListener accepts what conns lets in.
type limitedListener struct {
	net.Listener
	all *conns
}

// Accept returns the next connection that is let in.
func (l limitedListener) Accept() (net.Conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.all.admit(nc); c != nil {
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
func (s *conns) admit(nc net.Conn) *conn {
	c := &conn{Conn: nc, all: s, host: hostOf(nc.RemoteAddr()), counted: true}
	s.mu.Lock()
	var victim *conn
	if h := s.hosts[c.host]; h != nil && h.open >= s.mostOfOne {
		victim = s.evict(h)
		c.spare = victim == nil
	} else if s.open >= s.most {
		victim = s.evict(s.heaviest())
		c.spare = victim == nil
	}
	if c.spare && !s.hasSpare(c.host) {
		s.refused++
		s.mu.Unlock()
		return nil
	}
	h := s.hosts[c.host]
	if h == nil {
		h = &hostConns{waiting: list.New()}
		s.hosts[c.host] = h
	}
	h.open++
	s.open++
	c.wait = h.waiting.PushBack(c)
	s.mu.Unlock()
	if victim != nil {
		_ = victim.Conn.Close() // its goroutine finds out and ends
	}
	return c
}

// hasSpare reports whether one more may be let in beyond the limits. mu is held.
func (s *conns) hasSpare(host string) bool {
	h := s.hosts[host]
	return s.open < s.most+spareConns && (h == nil || h.open < s.mostOfOne+spareConns)
}

// evict stops counting the connection of a host that has waited longest, which
// the caller closes; nil when none waits. mu is held.
func (s *conns) evict(h *hostConns) *conn {
	if h == nil || h.waiting.Len() == 0 {
		return nil
	}
	c := h.waiting.Front().Value.(*conn)
	s.forget(c)
	s.cut++
	return c
}

// heaviest is the host with the most connections of those where one waits; nil
// when none does. mu is held.
func (s *conns) heaviest() *hostConns {
	var most *hostConns
	for _, h := range s.hosts {
		if h.waiting.Len() > 0 && (most == nil || h.open > most.open) {
			most = h
		}
	}
	return most
}

// forget stops counting a connection. mu is held.
func (s *conns) forget(c *conn) {
	if c.member {
		c.member = false
		s.members--
	}
	if !c.counted {
		return
	}
	c.counted = false
	h := s.hosts[c.host]
	if c.wait != nil {
		h.waiting.Remove(c.wait)
		c.wait = nil
	}
	s.open--
	if h.open--; h.open == 0 {
		delete(s.hosts, c.host)
	}
}

// Close stops counting and closes.
func (c *conn) Close() error {
	c.all.mu.Lock()
	c.all.forget(c)
	c.all.mu.Unlock()
	return c.Conn.Close()
}

// changed follows what net/http makes of a connection.
func (s *conns) changed(nc net.Conn, state http.ConnState) {
	c, ok := counted(nc)
	if !ok {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch state {
	case http.StateActive:
		s.toWork(c)
	case http.StateIdle:
		s.toWait(c)
	case http.StateHijacked: // by Raft, the only one that does; it closes what it owns
		s.toMember(c)
	case http.StateClosed:
		s.forget(c)
	}
}

// toWork takes a connection off those that wait. mu is held.
func (s *conns) toWork(c *conn) {
	if c.wait != nil {
		s.hosts[c.host].waiting.Remove(c.wait)
		c.wait = nil
	}
}

// toWait puts it among them again. mu is held.
func (s *conns) toWait(c *conn) {
	if c.counted && c.wait == nil {
		c.wait = s.hosts[c.host].waiting.PushBack(c)
	}
}

// toMember takes a connection out of the limits, if there are not too many such
// already. mu is held.
func (s *conns) toMember(c *conn) {
	if c.member || s.members >= maxMemberConns {
		return
	}
	s.forget(c)
	c.member, c.spare = true, false
	s.members++
}

// connKey is where requests find their *conn.
type connKey struct{}

// sort tells members' requests from others, and ends connections that were let in
// only because they might have been a member's.
func (s *conns) sort(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, _ := r.Context().Value(connKey{}).(*conn)
		if c == nil {
			next.ServeHTTP(w, r)
			return
		}
		rt := route.FromContext(r.Context())
		s.mu.Lock()
		if !c.member && (rt.Permission == route.Member || api.IsForwarded(r.Header)) {
			s.toMember(c)
		}
		if h := s.hosts[c.host]; c.spare && c.counted && s.open <= s.most && h.open <= s.mostOfOne {
			c.spare = false // others have left meanwhile
		}
		spare := c.spare
		reject := spare && rt.Kind != route.Probe
		if reject {
			s.refused++
		}
		s.mu.Unlock()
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

func (s *conns) figures() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Stats{Clients: s.open, Members: s.members, Evicted: s.cut, Rejected: s.refused}
}
