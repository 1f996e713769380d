package raftfsm

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// stalledLogLength is the number of entries in one AppendEntries request.
const stalledLogLength = 64

// stallMemberD returns options under which member d receives only the first stalledLogLength
// entries, until the returned flag is cleared. Heartbeats still arrive.
func stallMemberD() (tune func(*Options), stalled *atomic.Bool) {
	stalled = new(atomic.Bool)
	stalled.Store(true)
	return dropAppends(func(to raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
		return stalled.Load() && to == "d:1" && req.PrevLogEntry == stalledLogLength && len(req.Entries) > 0
	}), stalled
}

// joinVia returns options with which a new member joins through the given members.
func joinVia(members ...*testMember) func(*Options) {
	return func(o *Options) {
		o.Join, o.BootstrapExpect = nil, 0
		for _, m := range members {
			o.Join = append(o.Join, m.addr)
		}
	}
}

// waitUntilStalled waits until a member has applied the entries that stallMemberD lets through.
func waitUntilStalled(t *testing.T, n *Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := n.db.WaitApplied(ctx, stalledLogLength); err != nil {
		t.Fatalf("WaitApplied(%d) on the joining member: %v", stalledLogLength, err)
	}
}

// The log of a joining member ends at a configuration from before the leader joined, so the member
// does not know the leader. If it were promoted, it would delay the next election.
func TestJoin_PromotionWaitsForTheLatestConfiguration(t *testing.T) {
	bubble(t, func(t *testing.T) {
		tune, stalled := stallMemberD()
		c := startInmemCluster(t, 1, tune)
		c.ingestMany(1, 1, stalledLogLength, "n", 1)
		a, b := c.members[0], c.add("b")
		b.start(joinVia(a))
		c.ready()
		c.remove(a)
		a.kill()

		d := c.add("d")
		waitUntilStalled(t, d.start(joinVia(b)))
		time.Sleep(2 * healthCheckInterval)
		if s, ok := b.running().storedServer(d.running().localID); !ok || s.Suffrage != raft.Nonvoter {
			t.Errorf("the leader lists the stalled member as %+v, want a non-voter", s)
		}
		b.kill()
		d.kill()
		d.start(joinVia(b))
		time.Sleep(2 * healthCheckInterval)
		stalled.Store(false)
		b.start(joinVia(a))

		c.ready()
		c.ingest(testBatch(t, 1, stalledLogLength+1, "n", 1))
		c.awaitCounts(map[string]uint64{"n": stalledLogLength + 1})
	})
}

// A leader fails before it has committed a join. The joining server has only the start of the log,
// without the entry that adds it, and must ask the next leader.
func TestJoin_RepeatedAfterPartOfTheLog(t *testing.T) {
	bubble(t, func(t *testing.T) {
		tune, stalled := stallMemberD()
		c := startInmemCluster(t, 3, tune)
		c.ingestMany(1, 1, stalledLogLength, "n", 1)
		founders, leader := slices.Clone(c.members), c.leader()
		d := c.add("d")
		c.partition(leader, d)
		waitUntilStalled(t, d.start(joinVia(leader)))
		leader.kill()
		c.heal()
		stalled.Store(false)

		c.ready()
		c.awaitCounts(map[string]uint64{"n": stalledLogLength})
		if got := d.running().Members(); len(got) != len(founders)+1 {
			t.Errorf("Members = %+v, want the founders and d", got)
		}
	})
}

// unreachablePeers fails the Hello requests and health checks to one address.
type unreachablePeers struct {
	Peers
	address *atomic.Pointer[string] // nil while all addresses are reachable
}

func (p unreachablePeers) check(addr string) error {
	if lost := p.address.Load(); lost != nil && *lost == addr {
		return errors.New("dropped by the test")
	}
	return nil
}

func (p unreachablePeers) Hello(ctx context.Context, addr string, me Hello) (Hello, error) {
	if err := p.check(addr); err != nil {
		return Hello{}, err
	}
	return p.Peers.Hello(ctx, addr, me)
}

func (p unreachablePeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	if err := p.check(addr); err != nil {
		return Heartbeat{}, err
	}
	return p.Peers.Heartbeat(ctx, addr)
}

// A new leader has no health check results yet. A moment without a response must not let a copy
// take the place of a running member.
func TestJoin_NewLeaderDoesNotReplaceRunningMemberWithCopy(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := fatalErrors{err: make(map[string]error)}
		var unreachable atomic.Pointer[string]
		c := startInmemCluster(t, 3, func(o *Options) { f.record(o); o.Peers = unreachablePeers{o.Peers, &unreachable} })
		original := c.followers()[0]
		original.kill()
		dir := original.copyDir()
		original.start()
		c.ready()

		next := slices.DeleteFunc(c.followers(), func(m *testMember) bool { return m == original })[0]
		unreachable.Store(&original.addr)
		if err := c.leader().running().Transfer(context.Background(), next.id); err != nil {
			t.Fatal(err)
		}
		copied := c.add("copy")
		copied.dir = dir
		copied.start(func(o *Options) { o.ID = original.id })
		time.Sleep(healthCheckInterval / 4)
		unreachable.Store(nil)

		time.Sleep(20 * time.Second)
		if err := f.of(copied.id); !errors.As(err, new(*RunningError)) {
			t.Errorf("the copy stops with %v, want a RunningError", err)
		}
		if err := f.of(original.id); err != nil {
			t.Errorf("the original stops: %v", err)
		}
	})
}

// A server that is removed while it catches up has no entry about itself, and repeats its request.
// That must not undo the removal.
func TestJoin_RemovedWhileCatchingUp(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := fatalErrors{err: make(map[string]error)}
		tune, _ := stallMemberD()
		c := startInmemCluster(t, 3, func(o *Options) { tune(o); f.record(o) })
		c.ingestMany(1, 1, stalledLogLength, "n", 1)
		leader, d := c.leader(), c.add("d")
		waitUntilStalled(t, d.start(joinVia(leader)))
		c.remove(d)

		time.Sleep(20 * time.Second)
		if got := leader.running().Members(); len(got) != 3 {
			t.Errorf("Members = %+v, want only the founders", got)
		}
		if err := f.of(d.id); !errors.Is(err, ErrRemoved) {
			t.Errorf("the removed server stops with %v, want %v", err, ErrRemoved)
		}
	})
}

// A server that restarts with part of the log does not repeat a lost join, but an operator can.
func TestJoin_OperatorRepeatsLostJoinOfRestartedServer(t *testing.T) {
	bubble(t, func(t *testing.T) {
		tune, stalled := stallMemberD()
		c := startInmemCluster(t, 3, tune)
		c.ingestMany(1, 1, stalledLogLength, "n", 1)
		leader, d := c.leader(), c.add("d")
		c.partition(leader, d)
		waitUntilStalled(t, d.start(joinVia(leader)))
		leader.kill()
		d.stop()
		c.heal()
		stalled.Store(false)

		n := d.start(joinVia(c.leader()))
		time.Sleep(10 * time.Second)
		if n.isMember() {
			t.Fatal("the restarted server has joined by itself")
		}
		if _, err := c.leader().running().HandleJoin(t.Context(), Join{ID: d.id, UUID: n.Identity().UUID, Address: d.addr}); err != nil {
			t.Fatalf("HandleJoin: %v", err)
		}
		c.ready()
		c.awaitCounts(map[string]uint64{"n": stalledLogLength})
	})
}

// A restarted server with part of the log and no leader cannot tell whether it was removed. Its
// alarm must end once it has joined.
func TestJoin_ClearsMistakenRemovedAlarm(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var stallAt atomic.Uint64
		stallAt.Store(stalledLogLength)
		c := startInmemCluster(t, 1, dropAppends(func(_ raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
			return req.PrevLogEntry == stallAt.Load() && len(req.Entries) > 0
		}))
		c.ingestMany(1, 1, 2*stalledLogLength, "n", 1)
		a, d := c.members[0], c.add("d")
		waitUntilStalled(t, d.start(joinVia(a)))
		d.stop()
		stallAt.Store(2 * stalledLogLength)
		n := d.start(joinVia(a))
		time.Sleep(20 * time.Second)
		a.kill()
		time.Sleep(2 * time.Second)
		if alarms := n.Status().Alarms; !slices.Contains(alarms, "removed") {
			t.Fatalf("alarms without a leader = %v, want removed", alarms)
		}

		stallAt.Store(math.MaxUint64)
		a.start(joinVia(d))
		c.ready()
		time.Sleep(2 * joinRetryInterval)
		if alarms := n.Status().Alarms; slices.Contains(alarms, "removed") {
			t.Errorf("alarms after the join = %v, want none about a removal", alarms)
		}
	})
}
