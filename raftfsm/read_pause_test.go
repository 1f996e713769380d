package raftfsm

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A leader whose process is paused and resumed still considers itself the leader: its timers stood
// still, and old responses may be waiting in its sockets. The test simulates that with timers 300
// times slower than the others' and a network that holds its messages.
func TestRead_PausedLeaderReturnsNoStaleResult(t *testing.T) {
	bubble(t, func(t *testing.T) {
		net := newSimNet(1)
		net.setConditions(simConditions{})
		net.rpc = time.Minute // RPCs of a paused process do not time out
		c := newInmemCluster(t, 3, func(o *Options) {
			addr := o.Address
			o.Peers = simPeers{net, addr}
			o.Transport = func(Identity) (raft.Transport, error) { return net.listen(addr), nil }
		})
		t.Cleanup(net.close)
		for _, m := range c.members {
			net.nodes[m.addr] = m.running
		}
		c.startAll()
		c.ingest(testBatch(t, 1, 1, "n", 1))

		old, calm := slowLeader(t, c)
		n := old.running()
		// The leader's heartbeats go out, but the responses are held back.
		release := net.holdLinks(c.addrs(), func(_, to string) bool { return to == old.addr })
		time.Sleep(100 * time.Millisecond)
		calm()
		net.holdLinks(c.addrs(), func(from, _ string) bool { return from == old.addr })
		next := otherLeader(t, c, old)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if _, err := next.Ingest(ctx, []storage.Batch{testBatch(t, 1, 2, "n", 1)}); err != nil {
			t.Fatal(err)
		}
		if n.raft.State() != raft.Leader {
			t.Fatal("the paused leader knows that it does not lead: this test shows nothing")
		}

		type answer struct {
			count uint64
			err   error
		}
		asked := make(chan answer, 1)
		go func() {
			count, err := queryCount(t, n, window.Linearizable, 2*time.Second)
			asked <- answer{count, err}
		}()
		synctest.Wait()
		release() // the leader resumes and receives the responses from before the pause
		if a := <-asked; a.err == nil && a.count != 2 || a.err != nil && !errors.Is(a.err, ErrNoLeader) {
			t.Errorf("a read after the pause returns %d, %v, want 2 or ErrNoLeader", a.count, a.err)
		}
		net.heal()
		if got, err := queryCount(t, n, window.Linearizable, 10*time.Second); err != nil || got != 2 {
			t.Errorf("a read later returns %d, %v, want 2", got, err)
		}
	})
}

// slowLeader transfers leadership to a member with slow timers. Until calm is called, constant
// reads make it send enough heartbeats to prevent an election.
func slowLeader(t *testing.T, c *testCluster) (m *testMember, calm func()) {
	t.Helper()
	m = c.followers()[0]
	m.kill()
	m.start(func(o *Options) { o.TimeoutScale = 100 })
	eventually(t, 10*time.Second, func() string {
		if m.running().hasLeader() {
			return ""
		}
		return "the slow member finds no leader"
	})
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	stop := make(chan struct{})
	var asking sync.WaitGroup
	asking.Go(func() {
		for {
			asking.Go(func() { _, _ = m.running().ReadIndex(ctx) }) // each read makes the leader send heartbeats
			select {
			case <-stop:
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	})
	if err := c.leader().running().Transfer(ctx, m.id); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, func() string {
		if got, err := queryCount(t, m.running(), window.Linearizable, time.Second); err != nil || got != 1 || !m.running().IsLeader() {
			return "the slow member does not lead"
		}
		return ""
	})
	return m, sync.OnceFunc(func() {
		close(stop)
		cancel()
		asking.Wait()
	})
}

func otherLeader(t *testing.T, c *testCluster, old *testMember) (next *Node) {
	t.Helper()
	eventually(t, 10*time.Second, func() string {
		for _, m := range c.members {
			if m != old && m.running().IsLeader() {
				next = m.running()
				return ""
			}
		}
		return "no other member was elected"
	})
	return next
}
