package raftfsm

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// wideBatch returns a batch of about size bytes.
func wideBatch(t testing.TB, seq uint64, size int) storage.Batch {
	t.Helper()
	const values = 2000
	s, r := sketch.New(7), rand.New(rand.NewPCG(1, 2))
	for range values {
		s.AddInt(r.Int64N(1 << 40))
	}
	data, err := s.AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	b := storage.Batch{Producer: storage.ProducerID{9, 1}, Seq: seq, SeenMs: 1 << 50, Hash: 9<<32 | seq}
	for i := range size / len(data) {
		b.Deltas = append(b.Deltas, storage.Delta{Metric: "m", Node: fmt.Sprint(seq, "-", i), Start: testStart, Sketch: data, Count: values})
	}
	return b
}

// newLinkedCluster is a cluster of three whose links also delay Peers calls.
func newLinkedCluster(t testing.TB, tune func(*Options)) (c *testCluster) {
	return newCluster(t, 3, func(o *Options) {
		o.Peers = delayedPeers{o.Peers, &c.links}
		if tune != nil {
			tune(o)
		}
	})
}

// delayedPeers delays Peers RPCs by the latency of the cluster's links.
type delayedPeers struct {
	Peers
	links *links
}

func (p delayedPeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	return callDelayed(ctx, p, addr, p.Peers.Heartbeat)
}

func (p delayedPeers) ReadIndex(ctx context.Context, addr string) (ReadIndex, error) {
	return callDelayed(ctx, p, addr, p.Peers.ReadIndex)
}

func callDelayed[T any](ctx context.Context, p delayedPeers, addr string, call func(context.Context, string) (T, error)) (T, error) {
	select {
	case <-time.After(p.links.delay(addr, 0)):
	case <-ctx.Done():
	}
	return call(ctx, addr)
}

// awaitCatchUp waits until a member has reached the leader's current applied index, and returns the
// time taken.
func awaitCatchUp(t testing.TB, c *testCluster, n *Node) time.Duration {
	t.Helper()
	began, index := time.Now(), c.leader().running().Status().AppliedIndex
	eventually(t, 2*time.Minute, func() string {
		if s := n.Status(); s.AppliedIndex < index {
			return fmt.Sprintf("the member has %d of %d entries", s.AppliedIndex, index)
		}
		return ""
	})
	synctest.Wait() // the index advances before an install has ended and is counted
	return time.Since(began)
}

// A follower catches up even if sending its missing entries takes longer than Raft's request
// timeout.
func TestLink_LogOverASlowLink(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := newLinkedCluster(t, nil)
		c.startAll()
		f := c.followers()[0]
		f.stop()
		for i, size := range []int{500 << 10, 500 << 10, 3 << 20} {
			c.ingest(wideBatch(t, uint64(i+1), size))
		}
		c.links.setRate(f.addr, 400<<10)
		if took := awaitCatchUp(t, c, f.start()); took > 15*time.Second {
			t.Errorf("4 MiB at 400 KiB/s took %v, want 10 s and a little", took)
		}
	})
}

// The log is truncated while a member is away, but held while it receives a slow snapshot, so one
// snapshot suffices.
func TestLink_SnapshotOverASlowLink(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		const most = 10
		var free atomic.Int64
		free.Store(1 << 40)
		c := newLinkedCluster(t, func(o *Options) {
			o.SnapshotEntries, o.TrailingLogs, o.HoldLog = most, 5, -1
			o.freeDiskBytes = func(string) int64 { return free.Load() }
		})
		c.startAll()
		f, leader := c.followers()[0], c.leader().running()
		f.stop()
		c.ingest(wideBatch(t, 1, 1<<20))
		seq := uint64(1)
		load := func() uint64 {
			seq++
			c.ingest(testBatch(t, 9, seq, "n", 1))
			time.Sleep(time.Second)
			entries, _ := leader.logStore.Size()
			return entries
		}
		for range 5 * most {
			if entries := load(); entries > 2*most {
				t.Fatalf("the log has %d entries, although no member is receiving them", entries)
			}
		}
		c.links.setRate(f.addr, 20<<10)
		n := f.start()
		for range 2 * most {
			load()
		}
		synctest.Wait()
		if entries, _ := leader.logStore.Size(); n.Stats().Installs > 0 || entries < 2*most || len(leader.Status().LogHolds) == 0 {
			t.Errorf("%d entries are left of the log for a member that gets its snapshot", entries)
		}
		free.Store(0)
		if limit := leader.truncator.maxRetainedLogBytesPerPeer(true); limit != 0 {
			t.Errorf("%d bytes of the log are kept on a disk that is full", limit)
		}
		free.Store(1 << 40)
		awaitCatchUp(t, c, n)
		if installs := n.Stats().Installs; installs != 1 {
			t.Errorf("%d snapshots were installed, want 1", installs)
		}
		for range most {
			load()
		}
		if entries := load(); entries > 2*most {
			t.Errorf("the log has %d entries, although all members have them", entries)
		}
	})
}

// Distant members with a matching TimeoutScale keep their leader and serve queries.
func TestLink_MembersOnThreeContinents(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const trip = 400 * time.Millisecond
		c := newLinkedCluster(t, func(o *Options) { o.TimeoutScale = float64(trip+trip/10) / float64(RoundTrip) })
		c.links.setRoundTrip(trip)
		c.startAll()
		leader := c.leader().running()
		term := leader.raft.CurrentTerm()
		for seq := range uint64(30) {
			time.Sleep(time.Second)
			began := time.Now()
			c.ingest(testBatch(t, 1, seq+1, "n", 1))
			if took := time.Since(began); took > 3*trip {
				t.Errorf("a write took %v at a round trip of %v", took, trip)
			}
		}
		if now := leader.raft.CurrentTerm(); now != term {
			t.Errorf("term %d after %d", now, term)
		}
		for _, m := range c.members {
			if _, err := m.running().Query(t.Context(), window.Query{Metric: "m", Read: window.Linearizable}); err != nil {
				t.Errorf("query at %s: %v", m.id, err)
			}
			if s := m.running().Status(); len(s.AlarmDetails) > 0 {
				t.Errorf("alarms of %s: %v", m.id, s.AlarmDetails)
			}
		}
	})
}

// If the round-trip time exceeds the configured maximum, the alarm names the flag and a suitable
// value.
func TestLink_LongRoundTripIsAnAlarm(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newLinkedCluster(t, nil)
		c.startAll()
		c.links.setRoundTrip(200 * time.Millisecond)
		eventually(t, time.Minute, func() string {
			for _, m := range c.members {
				if slices.ContainsFunc(m.running().Status().AlarmDetails, func(a Alarm) bool {
					return a.Name == "round_trip" && strings.Contains(a.Text, "above 60ms: start all members with --max-round-trip 250ms")
				}) {
					return ""
				}
			}
			return "no member names the flag and a value"
		})
	})
}

func TestLink_SlowCommitShowsProgress(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(o *Options) { o.TimeoutScale = 1 })
		c.startAll()
		leader, followers := c.leader().running(), c.followers()
		c.links.mu.Lock()
		c.links.rate = map[string]int{followers[0].addr: 16_000, followers[1].addr: 8_000}
		c.links.mu.Unlock()

		// The first appends fail, which must not make the leader yield during their retry.
		time.AfterFunc(time.Second, func() {
			for _, s := range leader.otherVoters() {
				leader.disconnect(s.ID)
			}
		})
		time.AfterFunc(commitStallLimit+3*time.Second, func() {
			if age := time.Since(leader.SlowReplicationAt()); age > time.Second {
				t.Errorf("SlowReplicationAt is %v ago during the transfer, want just now", age)
			}
		})
		if _, err := leader.Ingest(t.Context(), []storage.Batch{wideBatch(t, 1, 350_000)}); err != nil {
			t.Fatal(err)
		}

		// The transfer to the slower follower goes on, but no write waits for it. A tick of the
		// leader may be waiting for its commit at any one moment.
		eventually(t, time.Second, func() string {
			if at := leader.SlowReplicationAt(); !at.IsZero() {
				return fmt.Sprintf("SlowReplicationAt = %v after the commit, want zero", at)
			}
			return ""
		})
	})
}

// distantPeers also delays Hello requests.
type distantPeers struct{ delayedPeers }

func (p distantPeers) Hello(ctx context.Context, addr string, me Hello) (Hello, error) {
	return callDelayed(ctx, p.delayedPeers, addr, func(ctx context.Context, addr string) (Hello, error) { return p.Peers.Hello(ctx, addr, me) })
}

func (p distantPeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	h, err := p.delayedPeers.Heartbeat(ctx, addr)
	return h, cmp.Or(ctx.Err(), err)
}

// The leader sends a joining server two requests in turn, which take a second together.
func TestLink_JoinAtTheLongestRoundTrip(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newLinkedCluster(t, func(o *Options) {
			o.Peers = distantPeers{o.Peers.(delayedPeers)}
			o.TimeoutScale = float64(MaxRoundTrip) / float64(RoundTrip)
		})
		c.links.setRoundTrip(MaxRoundTrip + time.Millisecond)
		for _, m := range c.members {
			m.start()
		}
		time.Sleep(time.Minute)
		for _, m := range c.members {
			if s := m.running().Status(); !s.Ready {
				t.Errorf("%s is waiting for %s, want it ready", m.id, s.WaitingFor)
			}
		}
	})
}
