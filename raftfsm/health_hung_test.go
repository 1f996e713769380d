package raftfsm

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/logstore"
	"github.com/distributed-median-tracker/dmt/window"
)

// hangLeader starts a cluster with one value, and returns once an append of the leader has hung for a moment.
func hangLeader(t *testing.T, size int) (c *testCluster, leader *Node, release func()) {
	t.Helper()
	var disk stuckDisk
	c = startInmemCluster(t, size, func(o *Options) {
		id := o.ID
		o.beforeAppend = func() { disk.beforeAppend(id) }
	})
	c.ingest(testBatch(t, 1, 1, "n", 1))
	leader = c.leader().running()

	release = sync.OnceFunc(disk.stall(leader.id))
	t.Cleanup(release)
	leader.proposer.RequestTick()
	for !leader.logStore.IsAppending() {
		time.Sleep(time.Millisecond)
	}
	return c, leader, release
}

func TestHungLeader_IsNeitherLeaderNorCurrent(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, n, release := hangLeader(t, 3)
		time.Sleep(10 * time.Second)
		c.ingest(testBatch(t, 1, 2, "n", 1))
		if n.raft.State() != raft.Leader {
			t.Fatal("Raft knows that the member does not lead: this test shows nothing")
		}

		if id, addr := n.Leader(); id != "" || addr != "" || n.newHello().LeaderAddress != "" {
			t.Errorf("Leader() = %q, %q, and a Hello names %q, want no leader", id, addr, n.newHello().LeaderAddress)
		}
		s := n.Status()
		if s.State != "follower" || slices.ContainsFunc(s.Members, func(m Member) bool { return m.Leader }) {
			t.Errorf("Status() has the state %q and the members %+v, want no leader", s.State, s.Members)
		}
		if !slices.ContainsFunc(s.AlarmDetails, func(a Alarm) bool { return a.Name == "no_leader" && strings.Contains(a.Text, "disk") }) {
			t.Errorf("alarms = %v, want no_leader with the disk as its cause", s.AlarmDetails)
		}

		if err := n.CheckAge(5 * time.Second); !errors.Is(err, ErrTooStale) || n.Stats().SinceLeader < 5*time.Second {
			t.Errorf("CheckAge(5s) = %v, SinceLeader = %v, want ErrTooStale and over 5 s", err, n.Stats().SinceLeader)
		}
		if err := n.CheckAge(time.Minute); err != nil {
			t.Errorf("CheckAge(1m) = %v, want nil", err)
		}
		for _, read := range []window.Read{window.Linearizable, window.Leader} {
			if got, err := queryCount(t, n, read, time.Second); !errors.Is(err, ErrNoLeader) {
				t.Errorf("a read at the level %v = %d, %v, want ErrNoLeader", read, got, err)
			}
		}

		if absences := n.undoDepartedCopies(nil, nil); absences != nil {
			t.Errorf("undoDepartedCopies = %v, want nil, as on a follower", absences)
		}

		follower := c.followers()[0].id
		for name, call := range map[string]func(context.Context) error{
			"WaitLeading":          n.WaitLeading,
			"AcceptClock":          n.AcceptClock,
			"Transfer":             func(ctx context.Context) error { return n.Transfer(ctx, "") },
			"Remove":               func(ctx context.Context) error { return n.Remove(ctx, follower) },
			"Remove of a stranger": func(ctx context.Context) error { return n.Remove(ctx, "stranger") },
			"HandleJoin":           func(ctx context.Context) error { _, err := n.HandleJoin(ctx, Join{}); return err },
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if err := call(ctx); !errors.Is(err, NotLeaderError{}) {
				t.Errorf("%s = %v, want a NotLeaderError without an address", name, err)
			}
			cancel()
		}

		release()
		c.awaitCounts(map[string]uint64{"n": 2})
		if id, _ := n.Leader(); id == "" || n.CheckAge(time.Second) != nil {
			t.Errorf("with the disk back, Leader() = %q and CheckAge(1s) = %v, want a leader and nil", id, n.CheckAge(time.Second))
		}
	})
}

// A stall may end before an election, and Raft then reports no change. The server caches the result of Leader.
func TestHungLeader_SignalsAShortStall(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, n, release := hangLeader(t, 3)
		f := func(when string, step func(), want string) {
			t.Helper()
			changed := n.Changed()
			step()
			time.Sleep(20 * time.Millisecond)
			select {
			case <-changed:
			default:
				t.Errorf("%s: Changed was not signalled", when)
			}
			if id, _ := n.Leader(); id != want {
				t.Errorf("%s: Leader() = %q, want %q", when, id, want)
			}
		}

		time.Sleep(logstore.StallThreshold - 10*time.Millisecond)
		if id, _ := n.Leader(); id != n.id || n.CheckAge(time.Nanosecond) != nil {
			t.Errorf("on a busy disk, Leader() = %q and CheckAge = %v, want %q and nil", id, n.CheckAge(time.Nanosecond), n.id)
		}
		f("stalled", func() {}, "")
		f("resumed", release, n.id)
	})
}

func TestHungLeader_SoleVoterStaysCurrent(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, n, _ := hangLeader(t, 1)
		time.Sleep(time.Minute)

		if id, _ := n.Leader(); id != n.id || n.Status().State != "leader" || n.CheckAge(time.Nanosecond) != nil {
			t.Errorf("Leader() = %q, state %q, CheckAge = %v, want a current leader", id, n.Status().State, n.CheckAge(time.Nanosecond))
		}
		for _, read := range []window.Read{window.Linearizable, window.Leader} {
			if got, err := queryCount(t, n, read, time.Second); got != 1 || err != nil {
				t.Errorf("a read at the level %v = %d, %v, want 1", read, got, err)
			}
		}
	})
}
