package raftfsm

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// blackholeConn discards writes while its flag is set, like a stopped process or a network that
// drops packets.
type blackholeConn struct {
	net.Conn
	active *atomic.Bool
}

func (c blackholeConn) Write(p []byte) (int, error) {
	if c.active.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// While one follower is silent, reads at the leader continue with the other. The number of
// connections to the silent follower stays small, however many reads there are.
func TestReadIndex_WithASilentFollower(t *testing.T) {
	bubble(t, func(t *testing.T) {
		silent := make(map[string]*atomic.Bool) // keyed by address
		var mu sync.Mutex
		of := func(addr string) *atomic.Bool {
			mu.Lock()
			defer mu.Unlock()
			if silent[addr] == nil {
				silent[addr] = new(atomic.Bool)
			}
			return silent[addr]
		}
		var dials atomic.Int64
		c := startCluster(t, 3, func(o *Options) {
			dial := o.Dial
			o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if of(addr).Load() {
					dials.Add(1)
					<-ctx.Done()
					return nil, ctx.Err()
				}
				conn, err := dial(ctx, addr)
				return blackholeConn{conn, of(addr)}, err
			}
		})
		c.ingest(testBatch(t, 1, 1, "n", 1))
		leader := c.leader()
		of(c.followers()[0].addr).Store(true)
		var reads atomic.Int64
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for began := time.Now(); time.Since(began) < 2*time.Second; {
					if _, err := leader.running().ReadIndex(t.Context()); err == nil {
						reads.Add(1)
					}
				}
			})
		}
		wg.Wait()
		if r, d := reads.Load(), dials.Load(); r < 100 || d > 50 {
			t.Errorf("%d reads dialled the silent member %d times, want many and a few", r, d)
		}
	})
}
