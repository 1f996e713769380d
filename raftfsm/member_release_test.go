package raftfsm

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// runsRelease makes a member report a version. Like the releases before 0.11.0, it states none on Raft connections,
// and refuses no peer.
func runsRelease(version string) func(*Options) {
	return func(o *Options) {
		o.Version = version
		o.Peers = acceptingPeers{o.Peers}
	}
}

type acceptingPeers struct{ Peers }

func (p acceptingPeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	h, err := p.Peers.Heartbeat(ctx, addr)
	h.Version = release.Current
	return h, err
}

func (acceptingPeers) Version(context.Context, string, string) (string, error) {
	return release.Current, nil
}

// hidesRelease removes release.Header from both directions of the connections that a member dials.
func hidesRelease(o *Options) {
	dial := o.Dial
	o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return releaseHidingConn{conn}, nil
	}
}

type releaseHidingConn struct{ net.Conn }

func hideRelease(p []byte) []byte {
	return []byte(strings.Replace(string(p), release.Header, strings.Repeat("X", len(release.Header)), 1))
}

func (c releaseHidingConn) Write(p []byte) (int, error) { return c.Conn.Write(hideRelease(p)) }

func (c releaseHidingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return copy(p, hideRelease(p[:n])), err
}

func wantOldMemberAlarm(t *testing.T, n *Node) {
	t.Helper()
	st := n.Status()
	isExpected := func(a Alarm) bool {
		return a.Name == alarmOldMember && strings.Contains(a.Text, `runs version "0.10.0"`) && strings.Contains(a.Text, "start them with")
	}
	givesWrongAdvice := func(a Alarm) bool { return a.Name == "unreachable" || strings.Contains(a.Text, "dmt recover") }
	if !slices.ContainsFunc(st.AlarmDetails, isExpected) || slices.ContainsFunc(st.AlarmDetails, givesWrongAdvice) {
		t.Errorf("member %s has the alarms %v, want %s with the upgrade step, and no other advice", n.id, st.AlarmDetails, alarmOldMember)
	}
}

// The first upgraded member follows no old leader, and the next leader replicates to no old follower.
func TestRelease_TooOldMembersAreRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3, hidesRelease)
		for _, m := range c.members {
			m.start(runsRelease("0.10.0"))
		}
		c.ready()
		leader, followers := c.leader(), c.followers()

		followers[0].restartAs()
		c.ingest(testBatch(t, 1, 1, "n", 5))
		time.Sleep(10 * time.Second)
		if st := followers[0].running().Status(); st.LeaderID != "" || !strings.Contains(st.WaitingFor, "start them with") {
			t.Errorf("the upgraded member has the leader %q and is %q, want none and the upgrade step", st.LeaderID, st.WaitingFor)
		}
		wantOldMemberAlarm(t, followers[0].running())

		leader.restartAs()
		time.Sleep(20 * time.Second)
		c.ingest(testBatch(t, 1, 2, "n", 3))
		time.Sleep(10 * time.Second)
		if st := followers[1].running().Status(); st.LeaderID != "" {
			t.Errorf("the old member has the leader %q, want none", st.LeaderID)
		}
		wantOldMemberAlarm(t, c.leader().running())

		followers[1].restartAs()
		c.awaitCounts(map[string]uint64{"n": 8})
		time.Sleep(5 * time.Second)
		if alarms := c.leader().running().Status().Alarms; len(alarms) > 0 {
			t.Errorf("alarms after the upgrade: %v, want none", alarms)
		}
	})
}

func TestRelease_OldestPeerUpgradesUnderWrites(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3, hidesRelease)
		for _, m := range c.members {
			m.start(runsRelease(release.OldestPeer))
		}
		c.ready()

		for i, m := range c.members {
			m.restartAs()
			c.ingest(testBatch(t, 1, uint64(i+1), "n", 1))
			c.awaitCounts(map[string]uint64{"n": uint64(i + 1)})
		}
	})
}

func TestRelease_TooOldServerNeitherJoinsNorIsJoined(t *testing.T) {
	f := func(name string, leader, joiner func(*Options)) {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 1, nil)
				c.members[0].start(leader)
				c.ready()

				n := c.add("b").start(joins(c.members[0]), joiner)
				time.Sleep(10 * time.Second)
				members := c.members[0].running().Members()
				if waits := n.Status().WaitingFor; len(members) != 1 || !strings.Contains(waits, `runs version "0.10.0"`) {
					t.Errorf("%d members, and the server is %q, want 1 and a refusal of the release", len(members), waits)
				}
				if n.o.Version == release.Current && !n.newHello().Empty {
					t.Error("the server has bound its directory, so the old leader could add it")
				}
			})
		})
	}
	f("old joiner", func(*Options) {}, runsRelease("0.10.0"))
	f("old leader", runsRelease("0.10.0"), func(*Options) {})
}

func TestCheckRelease_AcceptsAPeerThatCannotBeAsked(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		adapter, peer := transportAdapter{c.leader().running()}, c.followers()[0]
		id := peer.running().localID
		peer.kill()

		if err := errors.Join(adapter.CheckRelease(id, ""), adapter.CheckRelease("stranger@1", "")); err != nil {
			t.Errorf("CheckRelease without a response = %v, want nil", err)
		}
	})
}
