package raftfsm

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestBootstrap_ThreeMembersInAnyOrder(t *testing.T) {
	bubble(t, func(t *testing.T) {
		for _, order := range [][]int{{0, 1, 2}, {2, 1, 0}, {1, 2, 0}} {
			c := newCluster(t, 3, nil)
			for _, i := range order {
				c.members[i].start()
			}
			c.ready()
			want := map[string]uint64{}
			for seq := uint64(1); seq <= 5; seq++ {
				c.ingest(testBatch(t, 1, seq, "n1", 10))
				want["n1"] += 10
			}
			c.awaitCounts(want)
			leader := c.leader().running()
			members := leader.Members()
			if len(members) != 3 {
				t.Fatalf("order %v: %d members, want 3", order, len(members))
			}
			for _, m := range members {
				if !m.Voter || !m.Reachable || m.Leader != (m.ID == leader.ID()) {
					t.Errorf("order %v: member %+v, want a reachable voter", order, m)
				}
			}
			for _, m := range c.members {
				if id := m.running().ClusterID(); id == "" || id != leader.ClusterID() {
					t.Errorf("member %s is in cluster %q, the leader in %q", m.id, id, leader.ClusterID())
				}
			}
		}
	})
}

// Two of three members must not bootstrap a cluster without the third.
func TestBootstrap_WaitsForEveryMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		a, b := c.members[0].start(), c.members[1].start()
		eventually(t, 5*time.Second, func() string {
			if w := a.Status().WaitingFor; !strings.Contains(w, c.members[2].addr) {
				return "a waits for " + w
			}
			return ""
		})
		if a.raft.LastIndex() != 0 || b.raft.LastIndex() != 0 {
			t.Error("two of three members formed a cluster")
		}
		c.startAll()
	})
}

func TestBootstrap_RequiresMatchingOptions(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := func(desc, want string, tune func(*Options)) {
			t.Helper()
			c := newCluster(t, 2, nil)
			a := c.members[0].start()
			c.members[1].start(tune)
			eventually(t, 5*time.Second, func() string {
				if w := a.Status().WaitingFor; !strings.Contains(w, want) {
					return desc + ": a waits for " + w + ", want " + want
				}
				return ""
			})
			if a.raft.LastIndex() != 0 {
				t.Errorf("%s: a cluster was formed", desc)
			}
		}
		f("precision", "same precision", func(o *Options) { o.Precision = 5 })
		f("id", "another id", func(o *Options) { o.ID = "a" })
		f("list", "same join list", func(o *Options) { o.Join = []string{o.Address, "127.0.0.1:1"} })
	})
}

func TestBootstrap_SingleMemberRestarts(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		m := c.members[0]
		id := m.running().ClusterID()
		c.ingest(testBatch(t, 1, 1, "n", 3))
		for range 2 {
			m.stop()
			c.startAll()
			if got := m.running().ClusterID(); got != id {
				t.Errorf("cluster id after a restart is %s, want %s", got, id)
			}
			c.awaitCounts(map[string]uint64{"n": 3})
		}
		if s := m.running().Status(); s.Precision != 7 || len(s.Tiers) != 5 || s.State != "leader" || !s.Ready || s.LeaderID != "a" {
			t.Errorf("status = %+v", s)
		}
	})
}

func TestBootstrap_RestartWithSameOptions(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		id := c.leader().running().ClusterID()
		c.ingest(testBatch(t, 1, 1, "n", 3))
		for _, m := range c.members {
			m.stop()
		}
		c.startAll()
		for _, m := range c.members {
			if got := m.running().ClusterID(); got != id {
				t.Errorf("member %s is in cluster %s after a restart, want %s", m.id, got, id)
			}
		}
		if n := len(c.leader().running().Members()); n != 3 {
			t.Errorf("%d members after a restart, want 3", n)
		}
		c.awaitCounts(map[string]uint64{"n": 3})
	})
}

// The cluster must still form if the bootstrapping member crashes right after its first entry.
func TestBootstrap_CrashAfterFirstEntry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		for _, m := range c.members {
			m.start()
		}
		a := c.members[0]
		eventually(t, 10*time.Second, func() string {
			if n := a.running(); n.raft.LastIndex() == 0 {
				return "a did not found the cluster"
			}
			return ""
		})
		a.kill()
		c.startAll()
		c.ingest(testBatch(t, 1, 1, "n", 3))
		c.awaitCounts(map[string]uint64{"n": 3})
	})
}

func TestBootstrap_SecondIsRejected(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		if err := c.members[0].running().writeFirstConfiguration(context.Background()); !errors.Is(err, ErrAlreadyFormed) {
			t.Errorf("founding again = %v, want ErrAlreadyFormed", err)
		}
	})
}

// An empty server that finds an existing cluster joins it, even if its options would allow it to
// bootstrap another.
func TestBootstrap_EmptyMemberJoinsExistingCluster(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		id := c.leader().running().ClusterID()
		c.ingest(testBatch(t, 1, 1, "n", 3))
		d := c.add("0")
		d.start(func(o *Options) { o.BootstrapExpect, o.Join = 2, []string{o.Address, c.members[0].addr} })
		c.ready()
		if got := d.running().ClusterID(); got != id {
			t.Errorf("the new member is in cluster %s, want %s", got, id)
		}
		c.awaitCounts(map[string]uint64{"n": 3})
	})
}

func TestJoin_InvalidRequests(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		n := c.members[0].running()
		const fresh = "ffffffffffffffffffffffffffffffff"
		good := Join{ID: "z", UUID: fresh, Address: "127.0.0.1:1"}
		f := func(want string, change func(*Join)) {
			t.Helper()
			j := good
			change(&j)
			if _, err := n.HandleJoin(context.Background(), j); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("HandleJoin(%+v) = %v, want %q", j, err, want)
			}
		}
		f("this cluster is \""+n.ClusterID()+"\"", func(j *Join) { j.ClusterID = "other" })
		f("registered with another data directory", func(j *Join) { j.ID = "a" })
		f("belongs to member \"a\"", func(j *Join) { j.Address = n.Address() })
		f("precision 5, this cluster has 7", func(j *Join) { j.Precision = 5 })
		f("id: ", func(j *Join) { j.ID = "no@t" })
		f("uuid: ", func(j *Join) { j.UUID = "00" })
		f("address: ", func(j *Join) { j.Address = "" })
		var foreign *ClusterIDError
		good.ClusterID = "other"
		if _, err := n.HandleJoin(context.Background(), good); !errors.As(err, &foreign) || foreign.Theirs != "other" {
			t.Errorf("foreign cluster id = %v, want a ClusterIDError", err)
		}
		if got := len(n.Members()); got != 1 {
			t.Errorf("%d members after refusals, want 1", got)
		}
	})
}

// A member that lost its directory must not return under its old ID, because it would vote with an
// empty log. Once removed, it joins as a new member.
func TestJoin_WipedMemberIsRejectedUntilRemoved(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 3))
		wiped := c.followers()[0]
		wiped.kill()
		if err := os.RemoveAll(wiped.dir); err != nil {
			t.Fatal(err)
		}
		wiped.start()
		eventually(t, 10*time.Second, func() string {
			if w := wiped.running().Status().WaitingFor; !strings.Contains(w, "another data directory") {
				return "the wiped member waits for " + w
			}
			return ""
		})
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := c.leader().running().Remove(ctx, wiped.id); err != nil {
			t.Fatalf("Remove(%s) = %v", wiped.id, err)
		}
		c.ready()
		c.awaitCounts(map[string]uint64{"n": 3})
		if n := len(c.leader().running().Members()); n != 3 {
			t.Errorf("%d members, want 3", n)
		}
	})
}

func TestJoin_OtherClusterIsRejected(t *testing.T) {
	bubble(t, func(t *testing.T) {
		one, two := newCluster(t, 1, nil), newCluster(t, 1, nil)
		one.startAll()
		two.startAll()
		// A directory that is bound to one cluster finds a different cluster at its join address.
		stray := one.add("s")
		dir := stray.dir
		if err := writeIdentity(dir, Identity{ID: "s", UUID: uuidA, ClusterID: two.members[0].running().ClusterID()}); err != nil {
			t.Fatal(err)
		}
		stray.start(func(o *Options) { o.BootstrapExpect, o.Join = 0, []string{one.members[0].addr} })
		eventually(t, 5*time.Second, func() string {
			if w := stray.running().Status().WaitingFor; !strings.Contains(w, "one cluster") {
				return "the stray member waits for " + w
			}
			return ""
		})
		// A Raft connection from the other cluster is rejected before any message is decoded.
		target := one.members[0].running()
		dialed := transport.NewLayer("127.0.0.1:1", transportAdapter{two.members[0].running()}, one.network.Dial, time.Second)
		defer dialed.Close()
		var refused *RefusedError
		if _, err := dialed.Dial(transport.Endpoint(target.localID, target.Address()), time.Second); !errors.As(err, &refused) || refused.Status != 409 {
			t.Errorf("a raft stream of another cluster = %v, want a refusal", err)
		}
	})
}

func TestOpen_RejectsBadOptions(t *testing.T) {
	t.Parallel()
	f := func(want string, change func(*Options)) {
		t.Helper()
		o := Options{Dir: tempDir(t), Address: "127.0.0.1:1", Peers: memPeers{}}
		change(&o)
		if n, err := Open(o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Open(%+v) = %v, %v, want an error with %q", o, n, err, want)
		}
	}
	f("dir", func(o *Options) { o.Dir = "" })
	f("address", func(o *Options) { o.Address = "here" })
	f("id", func(o *Options) { o.ID = "a@b" })
	f("precision", func(o *Options) { o.Precision = 9 })
	f("bootstrap-expect 3, but join lists 2", func(o *Options) { o.BootstrapExpect, o.Join = 3, []string{"a:1", "b:1", "a:1"} })
	f("Options.Peers is not set", func(o *Options) { o.Join, o.Peers = []string{"a:1"}, nil })
}

func TestOpen_TwiceOnOneDirectory(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		if n, err := Open(c.members[0].options()); !errors.Is(err, storage.ErrLocked) {
			t.Errorf("second Open = %v, %v, want ErrLocked", n, err)
		}
	})
}

// A leader adds a server and fails before the change is committed. The server then has part of the
// log, and the next leader must still accept it.
func TestJoin_LeaderFailsBeforeCommit(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := fatalErrors{err: make(map[string]error)}
		c := startCluster(t, 3, func(o *Options) { f.record(o); o.TimeoutScale = 3 })
		c.ingestMany(1, 1, 5, "n", 5)
		a, d := c.leader(), c.add("d")
		c.partition(a, d)
		n := d.start(func(o *Options) { o.Join, o.BootstrapExpect = c.addrs()[:3], 0 })
		eventually(t, 10*time.Second, func() string {
			if !n.isMember() {
				return "d has no entry that adds it"
			}
			return ""
		})
		a.kill()
		c.heal()
		c.ingest(testBatch(t, 1, 6, "n", 5))
		a.start()
		c.ready()
		c.awaitCounts(map[string]uint64{"n": 30})
		if err := f.of("d"); err != nil {
			t.Errorf("d stops: %v", err)
		}
	})
}

func TestJoin_VoterReturnsAtAnotherAddress(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		m := c.followers()[0]
		m.stop()
		m.move()
		m.start()
		c.ingest(testBatch(t, 1, 1, "n", 1))
		c.awaitCounts(map[string]uint64{"n": 1})
		members := c.leader().running().Members()
		if !slices.ContainsFunc(members, func(got Member) bool { return got.Address == m.addr && got.Voter }) {
			t.Errorf("Members = %+v, want a voter at %s", members, m.addr)
		}
	})
}

const uuidA = "000102030405060708090a0b0c0d0e0f"

// writeIdentity replaces member.json.
func writeIdentity(dir string, identity Identity) error {
	data, err := json.Marshal(identity)
	return errors.Join(err, os.WriteFile(filepath.Join(dir, "member.json"), data, 0o600))
}
