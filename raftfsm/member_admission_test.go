package raftfsm

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
	"github.com/distributed-median-tracker/dmt/window"
)

// A member from before a recovery has the same cluster ID, but another log.
func TestCheckHandshake_NeedsTheSameEpoch(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		adapter := transportAdapter{n}
		if err := adapter.CheckHandshake("b@uuid", transport.Handshake{Epoch: n.Identity().History}); err != nil {
			t.Errorf("CheckHandshake with the same epoch = %v, want nil", err)
		}
		if err := adapter.CheckHandshake("b@uuid", transport.Handshake{Epoch: "later"}); !errors.As(err, new(*HistoryError)) {
			t.Errorf("CheckHandshake with another epoch = %v, want a HistoryError", err)
		}
	})
}

// Otherwise the leader would send the log of one member to another server.
func TestJoin_AddressMustLeadToTheSender(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		leader := c.leader().running()
		sender := c.followers()[0]
		other := c.followers()[1]
		c.route("moved:1", sender)
		c.route("foreign:1", other)

		j := Join{ID: sender.id, UUID: sender.running().Identity().UUID, Address: "foreign:1"}
		if _, err := leader.HandleJoin(t.Context(), j); !errors.As(err, new(*window.InputError)) {
			t.Errorf("HandleJoin with the address of another server = %v, want an InputError", err)
		}

		j.Address = "moved:1"
		if _, err := leader.HandleJoin(t.Context(), j); err != nil {
			t.Errorf("HandleJoin with a new address of the sender = %v, want nil", err)
		}
	})
}

// The state of a follower may be outdated, so it must neither accept nor finally reject these requests.
func TestFollower_LeavesDecisionsToTheLeader(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		f := func(call string, do func(*Node) error) {
			t.Helper()
			if err := do(c.followers()[0].running()); !errors.As(err, new(NotLeaderError)) {
				t.Errorf("%s on a follower = %v, want a NotLeaderError", call, err)
			}
			if err := do(c.leader().running()); errors.As(err, new(NotLeaderError)) {
				t.Errorf("%s on the leader = %v, want a decision", call, err)
			}
		}

		f("HandleJoin", func(n *Node) error {
			_, err := n.HandleJoin(t.Context(), Join{ClusterID: "other"})
			return err
		})
		f("checkAlreadyRemoved", func(n *Node) error {
			return n.checkAlreadyRemoved(t.Context(), "unknown")
		})
		f("beginRemoval", func(n *Node) error {
			_, _, err := n.beginRemoval(t.Context(), Delete{Metric: "m", Nodes: []string{"worker[1]"}, NodeSyntax: window.AutoNodes}, removeValues)
			return err
		})
	})
}

// A server that was stopped while it joined has a cluster ID, but no log. It must not form a second
// cluster with that ID.
func TestBootstrap_NotInADirectoryOfAnotherCluster(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := newInmemCluster(t, 1, nil).members[0]
		n := m.start(func(o *Options) { o.Join = []string{"absent:1"} })
		if err := n.memberFile.BindToCluster("existing", ""); err != nil {
			t.Fatal(err)
		}
		m.stop()

		n = m.start()
		time.Sleep(10 * time.Second)
		if got := n.Status().WaitingFor; !strings.Contains(got, "a join address") {
			t.Errorf("WaitingFor = %q, want a join address", got)
		}
		if err := n.writeFirstConfiguration(t.Context()); !errors.Is(err, ErrAlreadyFormed) {
			t.Errorf("writeFirstConfiguration = %v, want %v", err, ErrAlreadyFormed)
		}
		if last := n.raft.LastIndex(); last != 0 {
			t.Errorf("LastIndex = %d, want 0", last)
		}
	})
}

// fixedJoinReply is a leader that accepts every join in the name of one cluster.
type fixedJoinReply struct {
	Peers
	clusterID string
}

func (fixedJoinReply) Version(context.Context, string, string) (string, error) {
	return release.Current, nil
}

func (p fixedJoinReply) Join(context.Context, string, Join) (JoinReply, error) {
	return JoinReply{ClusterID: p.clusterID}, nil
}

func TestJoin_ReportsALeaderOfAnotherCluster(t *testing.T) {
	bubble(t, func(t *testing.T) {
		for leaderCluster, want := range map[string]string{"ours": "the log of the cluster", "other": "answers for other"} {
			n := newInmemCluster(t, 1, nil).members[0].start(func(o *Options) {
				o.Join = []string{"absent:1"}
				o.Peers = fixedJoinReply{o.Peers, leaderCluster}
			})

			got := n.joinViaLeader([]Hello{{ClusterID: "ours", LeaderAddress: "leader:1"}})
			if !strings.Contains(got, want) || n.ClusterID() != "ours" {
				t.Errorf("joinViaLeader with a leader of %q = %q in cluster %q, want %q in ours", leaderCluster, got, n.ClusterID(), want)
			}
		}
	})
}
