package client

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/window"
)

// firewall is the path to a fake cluster. It can forget its connections, and counts their writes.
type firewall struct {
	cluster *fakeCluster
	address string

	dials, forgottenThrough, writes atomic.Int64
	keepAlive                       atomic.Int64 // the latest setting of any connection
}

func newFirewall(t *testing.T) *firewall {
	l, err := memnet.Shared.Listen("localhost:0")
	if err != nil {
		t.Fatal(err)
	}

	w := &firewall{cluster: newFakeCluster(), address: l.Addr().String()}
	handler := newCurrentHandler(w.cluster)
	server := &http.Server{Handler: attempt.Wrap(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		// With this delay, concurrent requests need a connection each. It must end with the test, because
		// synctest stops the clock then, and reports a sleeping goroutine as a deadlock.
		select {
		case <-time.After(time.Millisecond):
		case <-t.Context().Done():
		}
		handler.ServeHTTP(rw, r)
	}))}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return w
}

func (w *firewall) dial(ctx context.Context, _, address string) (net.Conn, error) {
	conn, err := memnet.Shared.Dial(ctx, address)
	return &firewallConn{Conn: conn, firewall: w, number: w.dials.Add(1)}, err
}

func (w *firewall) forgetAll() { w.forgottenThrough.Store(w.dials.Load()) }

// newClient returns a client that has the given number of idle connections.
func (w *firewall) newClient(t *testing.T, o Options, connections int) *Client {
	o.Logger = slog.New(slog.DiscardHandler)
	c, err := New([]string{w.address}, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeNow(t, c) })
	if o.HTTPClient == nil {
		c.conn.transport.ownedTransport.DialContext = w.dial
	}

	c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
	flush(t, c)
	var queries sync.WaitGroup
	for range connections {
		queries.Go(func() { c.Query(t.Context(), window.Query{Metric: "m"}) })
	}
	queries.Wait()
	if n := w.dials.Load(); n != int64(connections) {
		t.Fatalf("the client has %d connections, want %d", n, connections)
	}
	return c
}

type firewallConn struct {
	net.Conn
	firewall *firewall
	number   int64
}

func (c *firewallConn) Write(p []byte) (int, error) {
	c.firewall.writes.Add(1)
	if c.number <= c.firewall.forgottenThrough.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c *firewallConn) SetKeepAlivePeriod(d time.Duration) error {
	c.firewall.keepAlive.Store(int64(d))
	return nil
}

func TestClient_RareFlushTakesOneWriteOnTheSameConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFirewall(t)
		c := w.newClient(t, Options{}, 1)
		w.writes.Store(0)
		for range 3 {
			time.Sleep(330 * time.Second) // five minutes and the longest jitter
			c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
			flush(t, c)
		}
		if writes, dials := w.writes.Load(), w.dials.Load(); writes != 3 || dials != 1 {
			t.Errorf("3 flushes took %d writes on %d connections, want 3 on 1", writes, dials)
		}
	})
}

func TestClient_KeepAlivesAreRareOnlyBetweenBatches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFirewall(t)
		c := w.newClient(t, Options{}, 1)
		f := func(after string, want time.Duration) {
			t.Helper()
			if got := time.Duration(w.keepAlive.Load()); got != want {
				t.Errorf("after %s, keep-alives begin after %v, want %v", after, got, want)
			}
		}
		send := func() {
			c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
			flush(t, c)
		}

		f("a query", 15*time.Second)
		send()
		f("a batch", 75*time.Second)
		w.forgetAll()
		send()
		f("a batch on a forgotten connection", 15*time.Second)
		time.Sleep(time.Hour)
		send()
		f("another hour", 75*time.Second)
	})
}

func TestWatch_LeavesADeadConnectionAfter15Seconds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFirewall(t)
		c := w.newClient(t, Options{}, 3)
		w.forgetAll()
		go func() {
			for range c.Watch(t.Context(), window.Query{Metric: "m"}, WatchOptions{}) {
			}
		}()

		time.Sleep(15*time.Second + 2*backoffMin)
		if w.dials.Load() == 3 {
			t.Error("the watch has no new connection after 15 s")
		}
	})
}

func TestClient_ForgottenConnectionsCostOneStall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFirewall(t)
		c := w.newClient(t, Options{}, 6)
		w.forgetAll()

		began := time.Now()
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		flush(t, c)
		if took, n := time.Since(began), w.cluster.valueCount("m"); took > defaultTimeout+time.Second || n != 2 {
			t.Errorf("Flush took %v and left %d values, want one stall and 2", took, n)
		}
	})
}

func TestClient_ForgottenConnectionsCostOneShortCall(t *testing.T) {
	t.Parallel()
	f := func(end func(context.Context) (context.Context, context.CancelFunc), wantFailures int) {
		synctest.Test(t, func(t *testing.T) {
			w := newFirewall(t)
			c := w.newClient(t, Options{}, 6)
			time.Sleep(time.Minute)
			w.forgetAll()

			failures := 0
			for range 6 {
				ctx, cancel := end(t.Context())
				_, err := c.Query(ctx, window.Query{Metric: "m"})
				cancel()
				failures += boolToInt(err != nil)
			}
			if failures != wantFailures {
				t.Errorf("%d queries failed, want %d", failures, wantFailures)
			}
		})
	}
	f(func(ctx context.Context) (context.Context, context.CancelFunc) {
		return context.WithTimeout(ctx, time.Second)
	}, 1)

	// A cancellation says nothing about a connection.
	f(func(ctx context.Context) (context.Context, context.CancelFunc) {
		ctx, cancel := context.WithCancel(ctx)
		time.AfterFunc(time.Second, cancel)
		return ctx, cancel
	}, 6)
}

func TestClient_LeavesTheConnectionsOfASuppliedTransport(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFirewall(t)
		transport := &http.Transport{DialContext: w.dial}
		defer transport.CloseIdleConnections()
		c := w.newClient(t, Options{HTTPClient: &http.Client{Transport: transport}}, 2)
		w.forgetAll()

		began := time.Now()
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		flush(t, c)
		if took := time.Since(began); took < 2*defaultTimeout {
			t.Errorf("Flush took %v, want a stall on each of the two connections", took)
		}
	})
}
