package raftfsm

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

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
	follower.inbox.deliverWithBackpressure(t.Context(), raft.RPC{RespChan: make(chan raft.RPCResponse, 1), Command: &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.localID), Addr: []byte(leader.Address())},
		Term:      term, PrevLogEntry: entries[0].Index - 1, PrevLogTerm: term, Entries: entries, LeaderCommitIndex: commit,
	}})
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
			change func(*ReadIndex)
			want   uint64
		}{
			{"entry of another term", func(r *ReadIndex) { r.Committed.Term++ }, last},
			{"entry with other data", func(r *ReadIndex) { r.Committed.Sum++ }, last},
			{"deposed leader", func(r *ReadIndex) { r.Term-- }, last},
			{"leader that is not known yet", func(r *ReadIndex) { r.Term++ }, last},
			{"another member", func(r *ReadIndex) { r.LeaderID = "other" }, last},
			{"leader of the first release", func(r *ReadIndex) { r.Committed = EntryMark{} }, last},
			{"matching entry", func(*ReadIndex) {}, last + 1},
			{"entry beyond the log", func(r *ReadIndex) { r.Committed.Index += 2 }, last + 1},
		} {
			r := ReadIndex{Index: first.Index, Term: term, LeaderID: leader.ID(), Committed: fingerprintOf(&first)}
			tc.change(&r)
			n.inbox.scheduleCommitIndexAdvance(r)
			synctest.Wait()
			if applied, _ := n.db.Applied(); applied != tc.want || n.raft.CurrentTerm() != term {
				t.Errorf("%s: applied entry %d in term %d, want %d in term %d", tc.name, applied, n.raft.CurrentTerm(), tc.want, term)
			}
		}
	})
}
