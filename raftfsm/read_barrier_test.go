package raftfsm

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/window"
)

func queryCount(t testing.TB, n *Node, read window.Read, within time.Duration) (uint64, error) {
	t.Helper()
	q, err := window.Query{Metric: "m", Read: read}.Check(time.Now(), 10)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	a, err := n.Query(ctx, q)
	if err != nil || len(a.Results) == 0 {
		return 0, err
	}
	return a.Results[0].Count, nil
}

// Every member serves a linearizable read right after an election on an idle cluster, because the
// term's first Tick makes the read index reachable.
func TestRead_LinearizableAfterElectionOnIdleCluster(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 7))
		for range 3 {
			dead := c.leader()
			dead.kill()
			for _, m := range c.members {
				if n := m.running(); n != nil {
					if got, err := queryCount(t, n, window.Linearizable, 10*time.Second); err != nil || got != 7 {
						t.Errorf("member %s returns %d, %v, want 7", m.id, got, err)
					}
				}
			}
			dead.start()
			c.ready()
		}
	})
}

// A read on any member includes every write acknowledged before it began.
func TestRead_SeesEveryAcknowledgedWrite(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		var acked, invoked atomic.Uint64
		var load sync.WaitGroup
		stop := make(chan struct{})
		load.Go(func() {
			for seq := uint64(1); ; seq++ {
				select {
				case <-stop:
					return
				default:
				}
				invoked.Add(2)
				if _, err := c.send(testBatch(t, 1, seq, "n", 2)); err != nil {
					t.Error(err)
					return
				}
				acked.Add(2)
			}
		})
		eventually(t, 10*time.Second, func() string {
			if acked.Load() == 0 {
				return "nothing is acknowledged"
			}
			return ""
		})
		var readers sync.WaitGroup
		for _, m := range c.members {
			readers.Go(func() {
				for range 60 {
					least := acked.Load()
					got, err := queryCount(t, m.running(), window.Linearizable, 10*time.Second)
					if most := invoked.Load(); err != nil || got < least || got > most {
						t.Errorf("member %s returns %d, %v, want %d to %d", m.id, got, err, least, most)
					}
				}
			})
		}
		readers.Wait()
		close(stop)
		load.Wait()
	})
}

// A partitioned leader must not serve linearizable reads, because the others may have elected a new
// leader.
func TestRead_PartitionedLeaderFails(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 1))
		old := c.leader()
		c.partition(old)
		// A heartbeat acknowledged before the partition must not count either.
		if got, err := queryCount(t, old.running(), window.Linearizable, time.Second); !errors.Is(err, ErrNoLeader) {
			t.Errorf("the cut-off leader returns %d, %v, want ErrNoLeader", got, err)
		} else if strings.Contains(err.Error(), "no leader: no leader") || strings.Count(err.Error(), ErrNoLeader.Error()) > 1 {
			t.Errorf("the error %q repeats itself", err)
		}
		if _, err := queryCount(t, old.running(), window.Stale, time.Second); err != nil {
			t.Errorf("a stale read at the cut-off member = %v", err)
		}
		eventually(t, 10*time.Second, func() string {
			for _, m := range c.members {
				if m != old && m.running().IsLeader() {
					return ""
				}
			}
			return "no other member was elected"
		})
		c.ingest(testBatch(t, 1, 2, "n", 1))
		for _, m := range c.members {
			if m == old {
				continue
			}
			if got, err := queryCount(t, m.running(), window.Linearizable, 5*time.Second); err != nil || got != 2 {
				t.Errorf("member %s returns %d, %v, want 2", m.id, got, err)
			}
		}
		if got, err := queryCount(t, old.running(), window.Linearizable, time.Second); !errors.Is(err, ErrNoLeader) {
			t.Errorf("the cut-off member returns %d, %v, want ErrNoLeader", got, err)
		}
		c.heal()
		if got, err := queryCount(t, old.running(), window.Linearizable, 10*time.Second); err != nil || got != 2 {
			t.Errorf("the old leader returns %d, %v after it is back, want 2", got, err)
		}
		c.awaitCounts(map[string]uint64{"n": 2})
	})
}

func TestRead_LeaderLevelAndStaleness(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 1))
		for _, m := range c.members {
			if got, err := queryCount(t, m.running(), window.Leader, 5*time.Second); err != nil || got != 1 {
				t.Errorf("read leader at %s = %d, %v, want 1", m.id, got, err)
			}
		}
		follower := c.followers()[0]
		n := follower.running()
		if err := n.readBarrier(context.Background(), window.Stale, 5*time.Second); err != nil {
			t.Errorf("a follower in touch is too stale: %v (age %v)", err, n.staleness())
		}
		c.partition(follower)
		eventually(t, 10*time.Second, func() string {
			if err := n.readBarrier(context.Background(), window.Stale, 100*time.Millisecond); !errors.Is(err, ErrTooStale) {
				return "a follower out of touch is fresh"
			}
			return ""
		})
		if err := n.readBarrier(context.Background(), window.Stale, 0); err != nil {
			t.Errorf("a stale read of any age = %v", err)
		}
	})
}

// delayedMachine delays each batch of entries.
type delayedMachine struct {
	raft.BatchingFSM
	delay *atomic.Int64 // nanoseconds
}

func (m delayedMachine) ApplyBatch(entries []*raft.Log) []any {
	time.Sleep(time.Duration(m.delay.Load()))
	return m.BatchingFSM.ApplyBatch(entries)
}

func TestWaitLeading_AppliesTheEntriesOfTheLastLeader(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		var delay atomic.Int64
		old, next := c.leader(), c.followers()[0]
		next.kill()
		next.start(func(o *Options) {
			o.wrapFSM = func(f raft.FSM) raft.FSM { return delayedMachine{f.(raft.BatchingFSM), &delay} }
		})
		c.ready()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		n := next.running()
		if err := n.WaitLeading(ctx); !errors.As(err, new(NotLeaderError)) {
			t.Errorf("WaitLeading on a follower = %v, want a NotLeaderError", err)
		}

		delay.Store(int64(2 * time.Second))
		acked := c.ingest(testBatch(t, 1, 1, "n", 1)).Index
		if err := old.running().Transfer(ctx, next.id); err != nil {
			t.Fatalf("Transfer(%s): %v", next.id, err)
		}
		if applied, _ := n.db.Applied(); applied >= acked {
			t.Fatalf("the new leader has applied %d before WaitLeading, want less than %d", applied, acked)
		}
		err := n.WaitLeading(ctx)
		if applied, _ := n.db.Applied(); err != nil || applied < acked {
			t.Errorf("WaitLeading = %v at index %d, want nil at %d or later", err, applied, acked)
		}
		delay.Store(0)
	})
}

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

// heartbeatOnlyTransport delivers only heartbeats to one member, as during a snapshot transfer or a
// disk stall.
type heartbeatOnlyTransport struct {
	*raft.InmemTransport
	member *atomic.Pointer[raft.ServerAddress]
}

func (s heartbeatOnlyTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	heartbeat := len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
	if m := s.member.Load(); m != nil && *m == to && !heartbeat {
		return io.ErrClosedPipe
	}
	return s.InmemTransport.AppendEntries(id, to, req, resp)
}

func (s heartbeatOnlyTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func TestCheckAge_HeartbeatsAloneDoNotMakeFresh(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var member atomic.Pointer[raft.ServerAddress]
		c := startInmemCluster(t, 3, func(o *Options) {
			inner := o.Transport
			o.Transport = func(i Identity) (raft.Transport, error) {
				tr, err := inner(i)
				if err != nil {
					return nil, err
				}
				return heartbeatOnlyTransport{tr.(*raft.InmemTransport), &member}, nil
			}
		})
		c.ingest(testBatch(t, 1, 1, "n", 7))
		f := c.followers()[0]
		eventually(t, 10*time.Second, func() string {
			if err := f.running().CheckAge(time.Second); err != nil {
				return err.Error()
			}
			return ""
		})
		addr := raft.ServerAddress(f.addr)
		member.Store(&addr)
		c.ingest(testBatch(t, 1, 2, "n", 5))
		eventually(t, 15*time.Second, func() string {
			if err := f.running().CheckAge(time.Second); err == nil {
				return "CheckAge succeeds although the member lacks an acknowledged write"
			}
			return ""
		})
	})
}

// A read on a follower waits for messages, never for a timer. One follower has a slower link, so
// that it learns of a commit before it has the entry.
func TestRead_FollowerDoesNotWaitForAHeartbeat(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		followers := c.followers()
		c.links.setRate(followers[0].addr, 100<<10)
		time.Sleep(time.Second)
		for _, writers := range []byte{1, 3} {
			var wg sync.WaitGroup
			for w := range writers {
				wg.Go(func() {
					for seq := uint64(1); seq <= 20; seq++ {
						if _, err := c.send(testBatch(t, 10*writers+w, seq, "n", 1)); err != nil {
							t.Error(err)
							return
						}
						m, began := followers[seq%2], time.Now()
						got, err := queryCount(t, m.running(), window.Linearizable, time.Second)
						if took := time.Since(began); err != nil || got < seq || took > 30*time.Millisecond {
							t.Errorf("%d writers: read at %s = %d, %v after %v; want at least %d within 30ms", writers, m.id, got, err, took, seq)
						}
					}
				})
			}
			wg.Wait()
		}
	})
}

// raft.VerifyLeader would count the non-voter towards the quorum.
func TestReadIndex_NonvoterDoesNotConfirmTheLeader(t *testing.T) {
	tune, _ := stallMemberD()
	inBubble(t, 3, tune, func(t *testing.T, c *testCluster) {
		c.ingestMany(1, 1, stalledLogLength, "n", 1)
		leader, d := c.leader(), c.add("d")
		waitUntilStalled(t, d.start(joinVia(leader)))
		synctest.Wait()
		c.partition(leader, d)
		if r, err := leader.running().ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("ReadIndex with only a non-voter in reach = %+v, %v; want ErrNoLeader", r, err)
		}
	})
}
