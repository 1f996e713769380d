package raftfsm

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftshim"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
	"github.com/distributed-median-tracker/dmt/storage"
)

// countingTransport counts AppendEntries requests.
type countingTransport struct {
	*raft.InmemTransport
	requests *atomic.Int64
}

func (c countingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	c.requests.Add(1)
	return c.InmemTransport.AppendEntries(id, to, req, resp)
}

// An idle leader sends few requests, yet its followers apply a new entry promptly.
func TestPacing_FewRequestsAndNoLateEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var requests atomic.Int64
		c := startInmemCluster(t, 3, func(o *Options) {
			transport := o.Transport
			o.Transport = func(id Identity) (raft.Transport, error) {
				trans, err := transport(id)
				return countingTransport{trans.(*raft.InmemTransport), &requests}, err
			}
		})
		time.Sleep(10 * time.Second)
		before := requests.Load()
		time.Sleep(time.Minute)
		if each := float64(requests.Load()-before) / 60 / 2; each > 16 {
			t.Errorf("a follower gets %.1f requests a second", each)
		}
		for seq := range uint64(20) {
			time.Sleep(3 * time.Second)
			c.ingest(testBatch(t, 1, seq+1, "n", 1))
			time.Sleep(100 * time.Millisecond)
			index, _ := c.leader().running().db.Applied()
			for _, m := range c.followers() {
				if has, _ := m.running().db.Applied(); has < index {
					t.Errorf("100 ms after entry %d, %s is at %d", index, m.id, has)
				}
			}
		}
	})
}

// A member catches up soon after its return, however long it was down.
func TestPacing_MemberCatchesUpSoon(t *testing.T) {
	testenv.Long(t)
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		for i, down := range []time.Duration{time.Second, 14 * time.Second, 25 * time.Second, time.Minute, 10 * time.Minute} {
			m := c.followers()[0]
			m.kill()
			time.Sleep(down)
			c.ingest(testBatch(t, 1, uint64(i+1), "n", 1))
			index, _ := c.leader().running().db.Applied()
			n := m.start()
			time.Sleep(3 * time.Second) // 500 ms for a request to fail, and up to 2 s until an idle leader sends the next
			if has, _ := n.db.Applied(); has < index {
				t.Errorf("after %v down, %s is at entry %d, want %d", down, m.id, has, index)
			}
		}
	})
}

// The replication goroutine for a member that is down stays blocked. A transfer must not wait for
// that goroutine, because Raft accepts no writes meanwhile.
func TestPacing_WritesAfterTransfersToMemberThatIsDown(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		n, m := c.leader().running(), c.followers()[0]
		m.kill()
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(time.Minute)
		for range 3 {
			if err := n.Transfer(t.Context(), m.id); err == nil {
				t.Fatal("Transfer to a member that is down = nil, want an error")
			}
		}
		c.ingest(testBatch(t, 1, 2, "n", 1))
	})
}

// sendHeartbeat sends a heartbeat of the given term through the real transport.
func sendHeartbeat(t *testing.T, from, to *Node, term uint64) {
	t.Helper()
	req := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from.localID), Addr: []byte(from.Address())},
		Term:      term,
	}
	var resp raft.AppendEntriesResponse
	if err := from.shim.Network.AppendEntries(to.localID, raft.ServerAddress(to.Address()), req, &resp); err != nil || !resp.Success {
		t.Fatalf("heartbeat of term %d = %v, success %v; want it accepted", term, err, resp.Success)
	}
}

// A leader that learns of its successor from a heartbeat must not append under the new term.
func TestHeartbeat_DeposedLeaderAppendsNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(time.Second)
		leader, successor := c.leader().running(), c.followers()[0].running()
		last, term := leader.raft.LastIndex(), leader.raft.CurrentTerm()

		sendHeartbeat(t, successor, leader, term+1)
		if err := leader.raft.Apply(nil, 0).Error(); !errors.Is(err, raft.ErrNotLeader) {
			t.Errorf("Apply after the heartbeat = %v, want ErrNotLeader", err)
		}
		var entry raft.Log
		if err := leader.logStore.GetLog(last+1, &entry); err == nil {
			t.Errorf("the leader of term %d appended entry %d under term %d", term, entry.Index, entry.Term)
		}
	})
}

func TestHeartbeat_HandledWhileTheDiskIsStalled(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startCluster(t, 3, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.beforeAppend(id) }
		})
		c.ingest(testBatch(t, 1, 1, "n", 1))
		leader, follower := c.leader().running(), c.followers()[0]
		defer disk.stall(follower.id)()
		c.ingest(testBatch(t, 1, 2, "n", 1))
		time.Sleep(100 * time.Millisecond)
		if !follower.running().logStore.IsAppending() {
			t.Fatal("the follower is not blocked in an append")
		}
		sendHeartbeat(t, leader, follower.running(), leader.raft.CurrentTerm())
	})
}

// isolateFollowerWithTwoEntries partitions a follower and gives it two uncommitted entries.
// It returns the first of them.
func isolateFollowerWithTwoEntries(t *testing.T, c *testCluster) (leader, follower *Node, first raft.Log) {
	t.Helper()
	c.ingest(testBatch(t, 1, 1, "n", 1))
	time.Sleep(time.Second)
	member := c.followers()[0]
	leader, follower = c.leader().running(), member.running()
	c.partition(member)
	t.Cleanup(member.kill) // the follower's log no longer matches the cluster's
	synctest.Wait()

	if err := follower.logStore.GetLog(follower.raft.LastIndex(), &first); err != nil {
		t.Fatal(err)
	}
	first.Index++
	second := first
	second.Index++
	appendFrom(t, leader, follower, first.Index-1, &first, &second)
	return leader, follower, first
}

// appendFrom delivers an AppendEntries request from the leader to the follower, and waits until it
// is handled.
func appendFrom(t *testing.T, leader, follower *Node, commit uint64, entries ...*raft.Log) {
	term := entries[0].Term
	_, sender := raft.NewInmemTransport("")
	sender.Connect("follower", follower.shim.Network)
	req := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.localID), Addr: []byte(leader.Address())},
		Term:      term, PrevLogEntry: entries[0].Index - 1, PrevLogTerm: term, Entries: entries, LeaderCommitIndex: commit,
	}
	if err := sender.AppendEntries(follower.localID, "follower", req, new(raft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// A request that matches only the first of two entries must not commit the second, however
// far the leader has committed.
func TestInbox_CommitStopsAtTheEndOfTheRequest(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		leader, n, first := isolateFollowerWithTwoEntries(t, c)
		appendFrom(t, leader, n, first.Index+9, &first)
		if got := n.raft.CommitIndex(); got != first.Index {
			t.Errorf("commit index = %d, want %d", got, first.Index)
		}
	})
}

// A follower holds two entries that it does not know to be committed. A ReadIndex response commits
// the first only if it names exactly that entry and comes from the current leader.
func TestInbox_ReadIndexCommitsOnlyTheNamedEntry(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		leader, n, first := isolateFollowerWithTwoEntries(t, c)
		last, term := first.Index-1, first.Term

		for _, tc := range []struct {
			name   string
			change func(*raftshim.Commit)
			want   uint64
		}{
			{"entry of another term", func(r *raftshim.Commit) { r.Entry.Term++ }, last},
			{"entry with other data", func(r *raftshim.Commit) { r.Entry.Sum++ }, last},
			{"deposed leader", func(r *raftshim.Commit) { r.Term-- }, last},
			{"leader that is not known yet", func(r *raftshim.Commit) { r.Term++ }, last},
			{"another member", func(r *raftshim.Commit) { r.LeaderID = "other" }, last},
			{"leader of the first release", func(r *raftshim.Commit) { r.Entry = transport.Fingerprint{} }, last},
			{"matching entry", func(*raftshim.Commit) {}, last + 1},
			{"entry beyond the log", func(r *raftshim.Commit) { r.Entry.Index += 2 }, last + 1},
		} {
			r := raftshim.Commit{Term: term, LeaderID: leader.ID(), Entry: n.logStore.Fingerprint(first.Index)}
			tc.change(&r)
			n.shim.AdvanceCommitIndex(r)
			synctest.Wait()
			if applied, _ := n.db.Applied(); applied != tc.want || n.raft.CurrentTerm() != term {
				t.Errorf("%s: applied entry %d in term %d, want %d in term %d", tc.name, applied, n.raft.CurrentTerm(), tc.want, term)
			}
		}
	})
}

// anyMember is a transport.Member that accepts every other anyMember.
type anyMember struct{ id raft.ServerID }

func (anyMember) ClusterID() string                                                    { return "any" }
func (m anyMember) LocalID() raft.ServerID                                             { return m.id }
func (anyMember) PeerAddress(_ raft.ServerID, a raft.ServerAddress) raft.ServerAddress { return a }
func (anyMember) ValidID(raft.ServerID) bool                                           { return true }
func (anyMember) Handshake(uint64) transport.Handshake                                 { return transport.Handshake{} }
func (anyMember) CheckHandshake(raft.ServerID, transport.Handshake) error              { return nil }

func (anyMember) RejectionError(_ string, _ int, reason string) error { return errors.New(reason) }

// rejectingTransport rejects some appends, as a follower with a different log does.
type rejectingTransport struct {
	*transport.Router
	remaining *atomic.Int32
	consumer  chan raft.RPC
}

func (r *rejectingTransport) Consumer() <-chan raft.RPC { return r.consumer }

func (r *rejectingTransport) run(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case rpc := <-r.Router.Consumer():
			if a, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && r.remaining.Load() > 0 {
				r.remaining.Add(-1)
				rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: a.RPCHeader, Term: a.Term, LastLog: a.PrevLogEntry, NoRetryBackoff: true}, nil)
				continue
			}
			select {
			case r.consumer <- rpc:
			case <-done:
				return
			}
		}
	}
}

// A follower repeatedly rejects appends while the leader has more to send. It must still catch up,
// and the leader must still shut down.
func TestReplication_ContinuesAfterRejections(t *testing.T) {
	bubble(t, func(t *testing.T) {
		stopped := make(chan struct{})
		t.Cleanup(func() { close(stopped) }) // runs after the members have stopped
		c := newCluster(t, 3, nil)
		refusals := make(map[string]*atomic.Int32)
		for _, m := range c.members {
			file, err := datadir.OpenMemberFile(m.dir, m.id, storage.FlushedState{})
			if err != nil {
				t.Fatal(err)
			}
			layer := transport.NewLayer(m.addr, anyMember{file.Identity().ServerID()}, m.dial, time.Second)
			r := &rejectingTransport{transport.NewRaftTransport(layer, slog.New(slog.DiscardHandler)), new(atomic.Int32), make(chan raft.RPC)}
			refusals[m.addr], m.upgrade = r.remaining, layer
			go r.run(stopped)
			m.start(func(o *Options) { o.Transport = func(Identity) (raft.Transport, error) { return r, nil } })
		}
		c.ready()
		follower := c.followers()[0]
		l := load{c: c}
		l.start(8)
		for range 20 {
			refusals[follower.addr].Store(3)
			l.awaitMore(100)
		}
		l.end()
		c.awaitCounts(l.acked)
		c.leader().stop()
	})
}

// Watches, tokens and stale reads use the state of a follower without asking the leader.
func TestPacing_SingleWriteIsAppliedEverywhereAtOnce(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		followers := c.followers()
		for seq := range uint64(5) {
			time.Sleep(310 * time.Millisecond)
			index := c.ingest(testBatch(t, 1, seq+1, "n", 1)).Index
			synctest.Wait()
			for _, m := range followers {
				if applied, _ := m.running().db.Applied(); applied < index {
					t.Errorf("%s has applied entry %d, want %d", m.id, applied, index)
				}
			}
		}
	})
}

func TestTransportMember_ValidID(t *testing.T) {
	for id, want := range map[raft.ServerID]bool{"a@" + uuidA: true, "a": false, "a@00": false, "@" + uuidA: false} {
		if got := (transportAdapter{}).ValidID(id); got != want {
			t.Errorf("ValidID(%q) = %v, want %v", id, got, want)
		}
	}
}

func (anyMember) Term() uint64 { return 0 }
