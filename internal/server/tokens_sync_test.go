package server_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// anonymousRequests maps the path of each kind of request to a body, which is empty for a GET.
var anonymousRequests = map[string]string{
	"/": "", "/metric?metric=m": "", "/metrics": "", "/debug/pprof/cmdline": "", "/api/v1/labels": "", "/api/v1/query?query=1&read=stale": "",
	"/v1/metrics":                   `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"o","gauge":{"dataPoints":[{"asInt":"1","timeUnixNano":"1"}]}}]}]}]}`,
	"/api/v1/write":                 "\x00",
	"/dmt.v1.Tracker/AddValues":     `{"metric":"m","node":"n","values":[1]}`,
	"/dmt.v1.Tracker/HandInStreams": `{}`,
	"/dmt.v1.Tracker/Metrics":       `{"read":"stale"}`,
	"/dmt.v1.Tracker/Query":         `{"metric":"m"}`,
	"/dmt.v1.Tracker/Tokens":        `{}`,
}

// expectTokenRequired repeats requests without a token until the member demands a token. Until
// then, the only response allowed is 503 with Retry-After.
func expectTokenRequired(t *testing.T, srv *server.Server, requests map[string]string) {
	t.Helper()
	a := newAuthClient(t, srv.Addr(), nil)
	request := func(path, body string) {
		for {
			method, kind := http.MethodGet, "application/json"
			if body != "" {
				method = http.MethodPost
			}
			if path == "/api/v1/write" {
				kind = "application/x-protobuf"
			}
			req, err := http.NewRequestWithContext(t.Context(), method, a.baseURL+path, strings.NewReader(body))
			if err != nil {
				t.Error(err)
				return
			}
			req.Header.Set("Content-Type", kind)
			res, err := a.RoundTrip(req)
			if err != nil {
				t.Errorf("%s: %v", path, err)
				return
			}
			res.Body.Close()
			switch {
			case res.StatusCode == http.StatusUnauthorized, res.StatusCode == http.StatusSeeOther:
				return
			case res.StatusCode != http.StatusServiceUnavailable || res.Header.Get("Retry-After") == "":
				t.Errorf("%s without a token: %s, %v", path, res.Status, res.Header)
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	var requesting sync.WaitGroup
	for path, body := range requests {
		requesting.Go(func() { request(path, body) })
	}
	requesting.Wait()
}

// A member that has not yet received the cluster's tokens admits no client without a token.
func TestToken_RequiredBeforeTheMemberHasCaughtUp(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		first := newAuthClient(t, c.Addr(c.Leader()), nil)
		if _, err := first.tracker().AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}}); err != nil {
			t.Fatal(err)
		}
		down := c.Follower()
		c.Stop(down)
		first.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})

		reach := make(chan struct{})
		joining, err := startServer(t, server.Options{
			Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Join: []string{c.Addr(c.Leader())}},
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				select {
				case <-reach:
					return networkOf(t).DialContext(ctx, "tcp", address)
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer joining.Kill()
		var requesting sync.WaitGroup
		requesting.Go(func() { expectTokenRequired(t, joining, anonymousRequests) })
		if _, err := newAuthClient(t, joining.Addr(), nil).tracker().Status(t.Context(), &dmtv1.StatusRequest{}); err != nil {
			t.Errorf("status of a member that waits for others: %v", err)
		}
		close(reach)
		requesting.Wait()

		c.Restart(down)
		expectTokenRequired(t, c.Server(down), anonymousRequests)
	})
}

// After a restart, the first token may be in a member's log but not yet in its state.
func TestToken_RequiredBeforeTheLogIsApplied(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		c.Kill(0)
		c.Restart(0)
		expectTokenRequired(t, c.Server(0), anonymousRequests)
		c.Stop(0)
		c.Restart(0)
		if _, err := admin.tracker().Tokens(t.Context(), &dmtv1.TokensRequest{}); err != nil {
			t.Errorf("with a token, right after the start: %v", err)
		}
	})
}

// A member that was partitioned while the first token was created does not serve anonymous clients
// any data that it receives later.
func TestToken_CreatedDuringAPartition(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		off := c.Follower()
		c.Partition(off)
		newAuthClient(t, c.Addr(c.Leader()), nil).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		c.Heal()
		expectTokenRequired(t, c.Server(off), map[string]string{
			"/api/v1/labels":            "",
			"/dmt.v1.Tracker/AddValues": `{"metric":"m","node":"n","values":[1]}`,
			"/dmt.v1.Tracker/Metrics":   `{}`,
			"/dmt.v1.Tracker/Tokens":    `{}`,
		})
	})
}

// A cluster without tokens serves stale reads without a majority, even on a member that has
// restarted since.
func TestToken_OpenClusterServesStaleReadsWithoutALeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		if _, err := newAuthClient(t, c.Addr(0), nil).tracker().AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}}); err != nil {
			t.Fatal(err)
		}
		c.WaitEqual()
		for i := range c.Len() {
			c.Stop(i)
		}
		c.Restart(0)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		waitFor(ctx, t, "a stale result", func() bool {
			res, err := newAuthClient(t, c.Addr(0), nil).tracker().Query(ctx, &dmtv1.QueryRequest{Metric: "m", Read: "stale"})
			return err == nil && res.GetResults()[0].GetCount() == 1
		})
	})
}

func TestToken_DiagnosticsWithoutQuorum(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		a := newAuthClient(t, c.Addr(0), nil)
		admin := a.withToken(a.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		reader := a.withToken(admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read"}))
		c.WaitEqual()
		time.Sleep(time.Second)
		f := func(a authClient, path string, want int) {
			t.Helper()
			res, err := (&http.Client{Transport: a}).Get(a.baseURL + path + "?encoding=json&message=%7B%7D")
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if res.StatusCode != want {
				t.Errorf("%s: %s, want %d", path, res.Status, want)
			}
		}
		for i := range 3 {
			c.Kill(i)
		}
		c.Restart(0)
		for range 2 { // check at once, and again after the tokens have become stale
			f(admin, "/metrics", 200)
			f(reader, "/dmt.v1.Tracker/Status", 200)
			f(reader, "/metrics", 403)
			f(admin, "/api/v1/labels", 503)
			time.Sleep(15 * time.Second)
		}
		f(a, "/metrics", 401)
		f(a.withToken("dmt_wrong"), "/dmt.v1.Tracker/Status", 401)
	})
}

// The leader reaches a restarted follower, but the follower cannot ask the leader for the tokens.
func TestWaitReady_WaitsForTheTokens(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		var blocked atomic.Bool
		o := server.Options{
			Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Join: []string{c.Addr(c.Leader())}},
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				if blocked.Load() {
					return nil, errors.New("blocked")
				}
				return networkOf(t).DialContext(ctx, "tcp", address)
			},
		}
		start := func() *server.Server {
			srv, err := startServer(t, o)
			if err != nil {
				t.Fatal(err)
			}
			o.Listen = srv.Addr()
			if err := srv.Node().WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
			return srv
		}
		start().Kill()
		blocked.Store(true)
		srv := start()
		defer srv.Kill()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if err := srv.WaitReady(ctx); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "tokens") {
			t.Errorf("WaitReady without the tokens = %v, want a timeout that names them", err)
		}
		blocked.Store(false)
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		if status, body := dial(t, srv.Addr()).get("/readyz"); status != http.StatusOK {
			t.Errorf("GET /readyz after WaitReady = %d %q, want 200", status, body)
		}
	})
}
