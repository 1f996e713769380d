package raftfsm

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// runsRelease makes a member report a version, and refuse no peer for the version in its health check.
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

// hidesOldRelease removes release.Header from the handshakes that a member of 0.10.0 sends to a later one.
func (c *testCluster) hidesOldRelease(o *Options) {
	isOldAt := func(addr string) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		n := c.byAddr[addr].running()
		return n != nil && n.o.Version == "0.10.0"
	}

	dial := o.Dial
	o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}

		isOld, isPeerOld := isOldAt(o.Address), isOldAt(addr)
		return releaseHidingConn{conn, isOld && !isPeerOld, isPeerOld && !isOld}, nil
	}
}

type releaseHidingConn struct {
	net.Conn
	hidesOwn, hidesPeers bool
}

func hideRelease(p []byte, isHidden bool) []byte {
	if !isHidden {
		return p
	}
	return []byte(strings.Replace(string(p), release.Header, strings.Repeat("X", len(release.Header)), 1))
}

func (c releaseHidingConn) Write(p []byte) (int, error) {
	return c.Conn.Write(hideRelease(p, c.hidesOwn))
}

func (c releaseHidingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return copy(p, hideRelease(p[:n], c.hidesPeers)), err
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
		c := newCluster(t, 3, nil)
		c.tune = c.hidesOldRelease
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
		c := newCluster(t, 3, nil)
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
