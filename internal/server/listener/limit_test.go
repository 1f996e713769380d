package listener

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// fakeConn is a connection with a chosen remote address.
type fakeConn struct {
	net.Conn
	from   string
	closed bool
}

func (f *fakeConn) RemoteAddr() net.Addr {
	a, _ := net.ResolveTCPAddr("tcp", f.from) // a literal IP address always resolves
	return a
}
func (f *fakeConn) Close() error { f.closed = true; return nil }

func TestHostKey_GroupsIPv6ByPrefix(t *testing.T) {
	f := func(addr, want string) {
		t.Helper()
		if got := perHostLimitKey((&fakeConn{from: addr}).RemoteAddr()); got != want {
			t.Errorf("hostKey(%s) = %s, want %s", addr, got, want)
		}
	}
	f("127.0.0.1:80", "127.0.0.1")
	f("[::ffff:10.0.0.1]:80", "10.0.0.1")
	f("[2001:db8:1:2:3::4]:80", "2001:db8:1:2::/64")
	f("[2001:db8:1:2:ffff::4]:81", "2001:db8:1:2::/64")
	if got := perHostLimitKey(&net.UnixAddr{Name: "x"}); got != "" {
		t.Errorf("hostKey of a socket without an address = %q", got)
	}
}

// A host that opens idle connections does not displace other hosts.
func TestConnLimiter_IdleHostEvictsItself(t *testing.T) {
	s := newConnLimiter(10, -1)
	quiet := s.admit(&fakeConn{from: "10.0.0.1:1"})
	s.setState(quiet, http.StateIdle)
	for i := range 100 {
		if s.admit(&fakeConn{from: fmt.Sprintf("10.0.0.66:%d", i+1)}) == nil {
			t.Fatalf("connection %d is not admitted", i)
		}
	}
	if quiet.Conn.(*fakeConn).closed {
		t.Error("the one connection of another address was evicted")
	}
	if s.admit(&fakeConn{from: "10.0.0.2:1"}) == nil {
		t.Error("a third address is not admitted")
	}
	if got, want := s.stats(), (Stats{Clients: 10, Evicted: 92}); got != want {
		t.Errorf("stats = %+v, want %+v", got, want)
	}
}

func TestConnLimiter_EvictsDormantConnectionsFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newConnLimiter(4, -1)
		dormant, woken := &fakeConn{from: "10.0.0.1:1"}, &fakeConn{from: "10.0.0.2:1"}
		tracked := s.admit(woken)
		s.admit(dormant)
		time.Sleep(2 * time.Minute)
		s.setState(tracked, http.StateActive)
		s.setState(tracked, http.StateIdle)
		proxy := &fakeConn{from: "10.0.0.9:1"}
		s.admit(proxy)
		s.admit(&fakeConn{from: "10.0.0.9:2"})

		s.admit(&fakeConn{from: "10.0.0.3:1"})
		if !dormant.closed || proxy.closed {
			t.Errorf("first eviction: dormant node %v, proxy %v, want only the node", dormant.closed, proxy.closed)
		}
		s.admit(&fakeConn{from: "10.0.0.4:1"})
		if woken.closed || !proxy.closed {
			t.Errorf("second eviction: recent node %v, proxy %v, want only the proxy", woken.closed, proxy.closed)
		}
	})
}

func TestConnLimiter_AdmitsOverflowWhenAllAreActive(t *testing.T) {
	s := newConnLimiter(4, 3)
	for i := range 3 {
		c := s.admit(&fakeConn{from: fmt.Sprintf("10.0.0.1:%d", i+1)})
		if c == nil || c.isAcceptedOverLimit {
			t.Fatalf("connection %d is not admitted", i)
		}
		s.setState(c, http.StateActive)
	}
	c := s.admit(&fakeConn{from: "10.0.0.1:9"})
	if c == nil || !c.isAcceptedOverLimit {
		t.Errorf("a fourth of one address, of at most 3: %+v, want an overflow connection", c)
	}
	s.mu.Lock()
	s.markMember(c)
	s.mu.Unlock()
	if got := s.stats(); got.Clients != 3 || got.Members != 1 || c.isAcceptedOverLimit {
		t.Errorf("%d open and %d of members, want 3 and 1", got.Clients, got.Members)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	for i := range maxOverflowConns {
		c := s.admit(&fakeConn{from: fmt.Sprintf("10.0.0.1:%d", i+100)})
		if c == nil {
			t.Fatalf("overflow connection %d is not admitted", i)
		}
		s.setState(c, http.StateActive)
	}
	if s.admit(&fakeConn{from: "10.0.0.1:9999"}) != nil {
		t.Error("more than maxOverflowConns connections are admitted beyond the limit")
	}
	if got := s.stats(); got.Members != 0 || got.Rejected != 1 {
		t.Errorf("%d of members, %d rejected, want 0 and 1", got.Members, got.Rejected)
	}
}

func TestConnLimiter_CountsStayConsistent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := newConnLimiter(rapid.IntRange(1, 12).Draw(t, "most"), rapid.IntRange(1, 12).Draw(t, "of one"))
		var all []*trackedConn
		pick := func() *trackedConn {
			if len(all) == 0 {
				t.Skip()
			}
			return rapid.SampledFrom(all).Draw(t, "conn")
		}
		state := func(to http.ConnState) func(*rapid.T) {
			return func(*rapid.T) { s.setState(pick(), to) }
		}
		t.Repeat(map[string]func(*rapid.T){
			"open": func(*rapid.T) {
				if c := s.admit(&fakeConn{from: fmt.Sprintf("10.0.0.%d:1", rapid.IntRange(1, 4).Draw(t, "host"))}); c != nil {
					all = append(all, c)
				}
			},
			"active":   state(http.StateActive),
			"idle":     state(http.StateIdle),
			"hijacked": state(http.StateHijacked),
			"closed":   state(http.StateClosed),
			"close":    func(*rapid.T) { _ = pick().Close() },
			"": func(*rapid.T) {
				open, members, hosts := 0, 0, map[string]int{}
				for _, c := range all {
					if c.countedAsClient {
						open++
						hosts[c.host]++
						if c.Conn.(*fakeConn).closed {
							t.Fatal("a closed connection counts")
						}
					}
					if c.isMember {
						members++
					}
					if c.idleListElement != nil && !c.countedAsClient || c.isMember && c.countedAsClient {
						t.Fatalf("%+v", c)
					}
				}
				if open != s.clientConnCount || members != s.memberConnCount || len(hosts) != len(s.connsByHost) || open > s.maxConns+maxOverflowConns {
					t.Fatalf("%d open, %d members, %d hosts, want %d, %d, %d", s.clientConnCount, s.memberConnCount, len(s.connsByHost), open, members, len(hosts))
				}
				most, got := 0, 0
				for _, c := range all {
					if c.idleListElement != nil {
						most = max(most, hosts[c.host])
					}
				}
				if h := s.evictableHosts.busiest(); h != nil {
					got = h.openCount
				}
				if got != most {
					t.Fatalf("the next eviction hits a host with %d connections, want %d", got, most)
				}
				for host, n := range hosts {
					if s.connsByHost[host].openCount != n {
						t.Fatalf("%s has %d, want %d", host, s.connsByHost[host].openCount, n)
					}
				}
			},
		})
	})
}

func TestConnLimiter_EvictsTheLongestIdleOfEqualHosts(t *testing.T) {
	s := newConnLimiter(10, 0)
	regular := s.admit(&fakeConn{from: "10.0.1.1:1"})
	var conns []*fakeConn
	for i := range 100 {
		conns = append(conns, &fakeConn{from: fmt.Sprintf("10.0.0.%d:1", i)})
		s.admit(conns[i])
		s.setState(regular, http.StateActive)
		s.setState(regular, http.StateIdle)
	}
	for i, c := range conns {
		if want := i < 91; c.closed != want {
			t.Errorf("connection %d is closed: %v, want %v", i, c.closed, want)
		}
	}
}

func TestDefaultMaxConns_FollowsMemoryAndFiles(t *testing.T) {
	f := func(memoryBytes int64, files, want int) {
		t.Helper()
		if got := defaultMaxConns(memoryBytes, files); got != want {
			t.Errorf("defaultMaxConns(%d, %d) = %d, want %d", memoryBytes, files, got, want)
		}
	}
	f(0, 0, 8192)
	f(300<<20, 1<<20, 8192)
	f(3<<30, 1<<20, 65536)
	f(3<<30, 1024, 512)
}

// Senders retry after a closed connection, but drop their values after status 400.
func TestListener_LateHeadersGetNoResponse(t *testing.T) {
	const request = "POST /write HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx"

	synctest.Test(t, func(t *testing.T) {
		bound, err := memnet.Shared.Listen("localhost:0")
		if err != nil {
			t.Fatal(err)
		}
		l, err := Listen(t.Context(), Config{Listener: bound})
		if err != nil {
			t.Fatal(err)
		}

		server := &http.Server{ConnState: l.ConnState, ReadTimeout: time.Second, Handler: http.NotFoundHandler()}
		go server.Serve(l)
		defer server.Close()

		for size := range 2 * len(request) {
			conn, err := memnet.Shared.DialContext(t.Context(), "tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			sent := (request + request)[:size]
			io.WriteString(conn, sent)
			received, _ := io.ReadAll(conn)
			conn.Close()

			if want := strings.Count(sent, "\r\n\r\n"); strings.Count(string(received), "HTTP/1.1 ") != want {
				t.Errorf("%q gets %q, want %d responses", sent, received, want)
			}
		}
	})
}

func TestListener_OnlyOwnClientsStayIdleForLong(t *testing.T) {
	f := func(name string, permission route.Permission, header, then string, want time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			bound, err := memnet.Shared.Listen("localhost:0")
			if err != nil {
				t.Fatal(err)
			}
			l, err := Listen(t.Context(), Config{Listener: bound})
			if err != nil {
				t.Fatal(err)
			}

			server := &http.Server{ConnState: l.ConnState, ConnContext: l.ConnContext, IdleTimeout: IdleTimeout, ReadHeaderTimeout: time.Second}
			server.Handler = attempt.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				l.Wrap(http.NotFoundHandler()).ServeHTTP(w, r.WithContext(route.NewContext(r.Context(), &route.Route{Permission: permission})))
			}))
			go server.Serve(l)
			defer server.Close()

			conn, err := memnet.Shared.DialContext(t.Context(), "tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			began := time.Now()
			io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a\r\n"+header+"\r\n")
			synctest.Wait()
			io.WriteString(conn, then)
			io.Copy(io.Discard, conn)
			if got := time.Since(began); got != want {
				t.Errorf("%s: closed after %v, want %v", name, got, want)
			}
		})
	}

	const own = "Dmt-Attempt: 5000\r\n"
	f("own client", route.Write, own, "", 7*time.Minute)
	f("own client stalls in its next header", route.Write, own, "GET / HT", time.Second)
	f("other sender", route.Write, "", "", 2*time.Minute)
	f("member", route.Member, own, "", 2*time.Minute)
	f("forwarded request", route.Write, own+"Dmt-Forwarded: 1\r\n", "", 2*time.Minute)
}
