package server_test

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// hangTimeout ends a wait that would otherwise hang. Tests do not use it to assert speed.
const hangTimeout = 5 * time.Minute

// httpClientsByBubbleTest maps each test that inBubble runs to its default *http.Client.
var httpClientsByBubbleTest sync.Map

// inBubble runs test in a synctest bubble, with fake time. Helpers that receive the bubble's t use
// the in-memory network; in other tests and in benchmarks they use loopback. Such tests start whole members,
// so they count as long.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Helper()
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		httpClientsByBubbleTest.Store(t, &http.Client{Transport: &http.Transport{DialContext: memnet.Shared.DialContext}})
		t.Cleanup(func() {
			time.Sleep(time.Minute) // lets the timers of closed connections expire
			httpClientsByBubbleTest.Delete(t)
		})
		// The fake clock starts in 2000. Advance it past the timestamps that the tests use.
		time.Sleep(time.Until(time.Date(2026, 3, 4, 12, 34, 56, 0, time.UTC)))
		test(t)
	})
}

func hasFakeTime(t testing.TB) bool {
	_, ok := httpClientsByBubbleTest.Load(t)
	return ok
}

type network interface {
	Listen(address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

type loopback struct{ net.Dialer }

func (*loopback) Listen(address string) (net.Listener, error) { return net.Listen("tcp", address) }

func networkOf(t testing.TB) network {
	if hasFakeTime(t) {
		return &memnet.Shared
	}
	return &loopback{}
}

// startCluster starts a cluster of n members on the test's network.
func startCluster(t testing.TB, n int, options ...clustertest.Options) *clustertest.Cluster {
	t.Helper()
	var o clustertest.Options
	if len(options) > 0 {
		o = options[0]
	}
	o.Synctest = hasFakeTime(t)
	return clustertest.Start(t, n, o)
}

// startServer starts a server on the test's network.
func startServer(t testing.TB, o server.Options) (_ *server.Server, err error) {
	if !hasFakeTime(t) {
		o.Raft.TimeoutScale = 0.05 // a single member needs the timeout only to elect itself
		if len(o.Raft.Join) > 0 {
			o.Raft.TimeoutScale = 2 // a long timeout outlasts the pauses of a busy machine
		}
		return server.Start(t.Context(), o)
	}
	if o.Dial == nil {
		o.Dial = memnet.Shared.Dial
	}
	if o.Listener == nil {
		if o.Listener, err = memnet.Shared.Listen(o.Listen); err != nil {
			return nil, err
		}
	}
	return server.Start(t.Context(), o)
}

// httpClient returns the default HTTP client for the test's network.
func httpClient(t testing.TB) *http.Client {
	if c, ok := httpClientsByBubbleTest.Load(t); ok {
		return c.(*http.Client)
	}
	return http.DefaultClient
}

// httpsClient returns a new TLS client for the test's network.
func httpsClient(t testing.TB, config *tls.Config) *http.Client {
	transport := &http.Transport{DialContext: networkOf(t).DialContext, TLSClientConfig: config}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

// dialTLS opens a TLS connection on the test's network.
func dialTLS(t testing.TB, address string, config *tls.Config) (*tls.Conn, error) {
	conn, err := networkOf(t).DialContext(t.Context(), "tcp", address)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { conn.Close() })
	config = config.Clone()
	config.ServerName = "127.0.0.1"
	secure := tls.Client(conn, config)
	return secure, secure.Handshake()
}
