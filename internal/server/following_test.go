package server_test

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// narrowConn drops everything from its first large write on, as TCP does on a link with a wrong MTU.
type narrowConn struct {
	net.Conn
	isNarrow func() bool
	delay    *atomic.Int64
	hangs    atomic.Bool
}

func (c *narrowConn) Write(p []byte) (int, error) {
	if len(p) > 1400 && c.isNarrow() {
		c.hangs.Store(true)
	}
	if c.hangs.Load() {
		return len(p), nil
	}
	time.Sleep(time.Duration(c.delay.Load()))
	return c.Conn.Write(p)
}

// narrowCluster has three members, of which the first leads.
type narrowCluster struct {
	servers  [3]*server.Server
	clients  [3]*testClient
	dirs     [3]string
	isNarrow [3]atomic.Bool // the member receives no large packets from the others
	delay    atomic.Int64   // of each write from one member to another, in nanoseconds
}

func startNarrowCluster(t *testing.T) *narrowCluster {
	c := new(narrowCluster)
	var listeners []net.Listener
	var addrs []string
	for range c.clients {
		l, err := memnet.Shared.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, l)
		addrs = append(addrs, l.Addr().String())
	}

	dialMember := func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := memnet.Shared.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return &narrowConn{Conn: conn, isNarrow: c.isNarrow[slices.Index(addrs, addr)].Load, delay: &c.delay}, nil
	}
	for i, l := range listeners {
		c.dirs[i] = t.TempDir()
		srv, err := startServer(t, server.Options{Listener: l, Dial: dialMember, Raft: raftfsm.Options{
			Dir: c.dirs[i], ID: fmt.Sprint("m", i), Join: addrs, BootstrapExpect: 3, MinFreeDisk: -1,
		}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(srv.Kill)
		c.servers[i] = srv
		c.clients[i] = dial(t, addrs[i])
	}
	time.Sleep(10 * time.Second)
	return c
}

// writeLarge sends the leader a write that does not fit in a packet.
func (c *narrowCluster) writeLarge(headers ...string) {
	var values []string
	rnd := rand.New(rand.NewPCG(1, 2))
	for range 9000 {
		values = append(values, fmt.Sprint(math.Pow(1.01, 3000*rnd.Float64())))
	}
	c.clients[0].post("AddValues", `{"metric":"size","node":"a","floats":[`+strings.Join(values, ",")+`]}`, headers...)
}

func (c *narrowCluster) wantStatus(t *testing.T, path string, want ...int) {
	t.Helper()
	for i := range want {
		if got, body := c.clients[i].get(path); got != want[i] {
			t.Errorf("GET %s on member %d = %d %s, want %d", path, i, got, body, want[i])
		}
	}
}

func TestReadiness_NeedsToFollowTheLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startNarrowCluster(t)
		time.Sleep(30 * time.Second)
		c.wantStatus(t, "/readyz", 200, 200, 200)

		c.isNarrow[2].Store(true)
		c.writeLarge()
		time.Sleep(18 * time.Second)
		c.wantStatus(t, "/readyz", 200, 200, 200)

		time.Sleep(8 * time.Second)
		c.wantStatus(t, "/readyz", 200, 200, 503)
		c.wantStatus(t, "/readyz?noleader", 200, 200, 200)
		c.wantStatus(t, "/healthz", 200, 200, 200)

		c.isNarrow[2].Store(false)
		time.Sleep(16 * time.Second)
		c.wantStatus(t, "/readyz", 200, 200, 200)
	})
}

// delaySyncs makes each sync of a member take d longer, until the result is called.
func (c *narrowCluster) delaySyncs(member int, d time.Duration) (release func()) {
	released := make(chan struct{})
	stop := fileops.ObserveSyncs(c.dirs[member], func(string) error {
		select {
		case <-time.After(d):
		case <-released:
		}
		return nil
	})
	return func() {
		stop()
		close(released)
	}
}

func TestReadiness_EndsWhileADiskHangs(t *testing.T) {
	t.Parallel()
	f := func(name string, member int, delay time.Duration, want ...int) {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := startNarrowCluster(t)
				release := c.delaySyncs(member, delay)
				go c.clients[1].post("AddValues", `{"metric":"size","node":"a","floats":[1]}`)
				time.Sleep(2200 * time.Millisecond)

				if got, body := c.clients[member].get("/readyz"); got != want[member] {
					t.Errorf("GET /readyz = %d %s, want %d", got, body, want[member])
				}
				time.Sleep(3 * time.Second)
				c.wantStatus(t, "/readyz", want...)
				c.wantStatus(t, "/healthz", 200, 200, 200)

				release()
				time.Sleep(15 * time.Second)
				c.wantStatus(t, "/readyz", 200, 200, 200)
			})
		})
	}
	f("hung leader", 0, time.Hour, 503, 200, 200)
	f("busy leader", 0, 1500*time.Millisecond, 200, 200, 200)
	f("hung follower", 2, time.Hour, 200, 200, 503)
	f("slow follower", 2, 2500*time.Millisecond, 200, 200, 200)
}

// No other member could take over its queries.
func TestReadiness_SoleVoterOutlastsAHangingDisk(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		l, err := memnet.Shared.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		c := narrowCluster{dirs: [3]string{t.TempDir()}}
		srv, err := startServer(t, server.Options{Listener: l, Dial: memnet.Shared.Dial, Raft: raftfsm.Options{
			Dir: c.dirs[0], ID: "m0", BootstrapExpect: 1, MinFreeDisk: -1,
		}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(srv.Kill)
		client := dial(t, l.Addr().String())
		time.Sleep(10 * time.Second)

		release := c.delaySyncs(0, time.Hour)
		var isWritten atomic.Bool
		go func() {
			status, _ := client.post("AddValues", `{"metric":"size","node":"a","floats":[1]}`)
			isWritten.Store(status == http.StatusOK)
		}()
		for range 10 {
			time.Sleep(3 * time.Second)
			if got, body := client.get("/readyz"); got != http.StatusOK {
				t.Errorf("GET /readyz = %d %s, want 200", got, body)
			}
		}
		if isWritten.Load() {
			t.Error("a write has succeeded: this test shows nothing")
		}

		release()
		time.Sleep(15 * time.Second)
	})
}

// The last try of a read has so little time left that it ends in the call to the leader. Without the leader's
// address, a client that knows only this follower would wait there again.
func TestRead_StuckFollowerNamesTheLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startNarrowCluster(t)
		c.isNarrow[2].Store(true)
		c.writeLarge()
		c.delay.Store(int64(30 * time.Millisecond))

		for limitMs := 1000; limitMs <= 5000; limitMs += 250 {
			ctx := api.WithHeader(t.Context(), http.Header{"Dmt-Attempt": {fmt.Sprint(limitMs)}})
			_, err := c.clients[2].tracker().Query(ctx, &dmtv1.QueryRequest{Metric: "size"})
			if d, _ := api.FromError(err); connect.CodeOf(err) != connect.CodeUnavailable || d.GetLeader() != c.servers[0].Addr() {
				t.Errorf("Query with a stall limit of %d ms = %v, naming %q; want unavailable, naming the leader", limitMs, err, d.GetLeader())
			}
		}
	})
}

// With one member down, the leader cannot yield, and the follower's old state is still current.
func TestReadiness_StaysWhileNothingIsCommitted(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startNarrowCluster(t)
		c.servers[2].Kill()
		c.isNarrow[1].Store(true)
		c.writeLarge()
		time.Sleep(40 * time.Second)

		c.wantStatus(t, "/readyz", 200, 200)
		if _, body := c.clients[1].post("Status", "{}"); !strings.Contains(body, "commit_stalled") {
			t.Errorf("Status = %s, want the alarm commit_stalled", body)
		}
	})
}

// A member with outdated tokens rejects all requests, long before its data counts as outdated.
func TestReadiness_NeedsCurrentTokens(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startNarrowCluster(t)
		secret := newAuthClient(t, c.servers[0].Addr(), nil).createToken(t, &dmtv1.Token{Name: "root", Role: "admin"})
		time.Sleep(time.Second)
		c.wantStatus(t, "/readyz", 200, 200, 200)

		c.isNarrow[2].Store(true)
		c.writeLarge("Authorization", "Bearer "+secret)
		time.Sleep(18 * time.Second)
		c.wantStatus(t, "/readyz", 200, 200, 503)
	})
}
