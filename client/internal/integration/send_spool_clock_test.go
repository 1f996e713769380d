package integration

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// muteProxy forwards requests to a server. While mute is set it drops the responses, so requests
// take effect without the client seeing it.
type muteProxy struct {
	listener net.Listener
	target   string
	mute     atomic.Bool
	work     sync.WaitGroup

	mu    sync.Mutex // guards conns
	conns []net.Conn
}

func newMuteProxy(t *testing.T, target string) *muteProxy {
	t.Helper()
	l, err := memnet.Shared.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &muteProxy{listener: l, target: target}
	p.work.Go(p.run)
	t.Cleanup(func() {
		_ = l.Close() // makes run return
		p.hangUp()
		p.work.Wait()
	})
	return p
}

func (p *muteProxy) run() {
	for {
		in, err := p.listener.Accept()
		if err != nil {
			return
		}
		out, err := memnet.Shared.Dial(context.Background(), p.target)
		if err != nil {
			_ = in.Close() // simulate a refused connection
			continue
		}
		p.mu.Lock()
		p.conns = append(p.conns, in, out)
		p.mu.Unlock()
		p.work.Go(func() { _, _ = io.Copy(out, in); _ = out.Close() }) // either side may close first
		p.work.Go(func() { _, _ = io.Copy(muted{in, &p.mute}, out); _ = in.Close() })
	}
}

// hangUp closes all connections.
func (p *muteProxy) hangUp() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.conns = nil
}

type muted struct {
	net.Conn
	mute *atomic.Bool
}

func (m muted) Write(b []byte) (int, error) {
	if m.mute.Load() {
		return len(b), nil
	}
	return m.Conn.Write(b)
}

// On Friday, a client with a spool loses the response to an ingested batch and is stopped. On
// Monday it is restarted. Every value must be ingested once, whether the log clock's jump over the
// weekend is held or accepted, or the clock ran years ahead and was set back.
func TestSpool_IngestsOnceAcrossClockJumps(t *testing.T) {
	t.Parallel()
	const weekend = 64 * time.Hour
	monday := map[string]func(t *testing.T, n *raftfsm.Node, ahead *atomic.Int64){
		"held": func(*testing.T, *raftfsm.Node, *atomic.Int64) {},
		"accepted": func(t *testing.T, n *raftfsm.Node, _ *atomic.Int64) {
			if err := n.AcceptClock(t.Context()); err != nil {
				t.Fatal(err)
			}
		},
		"years ahead and back": func(t *testing.T, n *raftfsm.Node, ahead *atomic.Int64) {
			ahead.Store(int64(10 * 365 * 24 * time.Hour))
			waitFor(t, func() bool { return n.ClockMs() > time.Now().Add(5*365*24*time.Hour).UnixMilli() })
			ahead.Store(int64(weekend))
			if err := n.SetClock(t.Context(), time.Now().Add(weekend).UnixMilli()); err != nil {
				t.Fatal(err)
			}
		},
	}
	for name, arrive := range monday {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var ahead atomic.Int64
				cluster := startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{
					Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) },
				}})
				proxy, dir := newMuteProxy(t, cluster.Addr(0)), t.TempDir()
				start := func() (*client.Client, *client.Recorder) {
					c, err := client.New([]string{proxy.listener.Addr().String()}, client.Options{Spool: dir, FlushEvery: time.Hour, HTTPClient: inMemoryHTTP()})
					if err != nil {
						t.Fatal(err)
					}
					return c, c.Recorder("n", client.RecorderOptions{})
				}
				total := func() uint64 {
					infos, _, err := cluster.Server(0).Node().Store().Metrics(t.Context(), nil, storage.Filter{})
					if err != nil {
						t.Fatal(err)
					}
					var n uint64
					for _, i := range infos {
						n += i.Count
					}
					return n
				}
				c, rec := start()
				rec.AddInts("m", []int64{1, 2, 3})
				if err := rec.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
				proxy.mute.Store(true)
				rec.AddInts("m", []int64{4, 5, 6, 7})
				brief, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
				defer cancel()
				if err := rec.Flush(brief); err == nil {
					t.Fatal("Flush succeeded although the response was dropped")
				}
				waitFor(t, func() bool { return total() == 7 })
				rec.AddInts("m", []int64{8, 9})
				closing, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
				defer cancel()
				var unsent *client.UnsentError
				if err := c.Close(closing); !errors.As(err, &unsent) || unsent.Spooled != 6 {
					t.Fatalf("Close without a response: %v, want 6 values in the spool", err)
				}
				cluster.Stop(0)
				proxy.hangUp()
				ahead.Store(int64(weekend))
				cluster.Restart(0)
				cluster.WaitReady()
				arrive(t, cluster.Server(0).Node(), &ahead)

				proxy.mute.Store(false)
				c, rec = start()
				rec.AddInts("m", []int64{10})
				if err := rec.Flush(t.Context()); err != nil {
					t.Fatalf("Flush on Monday: %v", err)
				}
				if err := c.Close(t.Context()); err != nil {
					t.Fatal(err)
				}
				if n := total(); n != 10 {
					t.Errorf("%d values are counted, want 10", n)
				}
				ans, err := cluster.Client().Query(t.Context(), window.Query{Metric: "m"})
				if err != nil || ans.Count() != 10 {
					t.Errorf("Query = %v, %v, want 10 values", ans.Count(), err)
				}
			})
		})
	}
}

// waitFor polls until f returns true.
func waitFor(t *testing.T, f func() bool) {
	t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(30 * time.Second); !f(); <-tick.C {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for the condition")
		}
	}
}
