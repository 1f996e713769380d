package raftfsm

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A follower holds two entries that it does not know to be committed. A notice commits the
// first only if it names exactly that entry and comes from the current leader.
func TestInbox_NoticeCommitsOnlyTheNamedEntry(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(time.Second)
		leader, follower := c.leader().running(), c.followers()[0]
		n := follower.running()
		c.partition(follower)
		synctest.Wait()

		last, term := n.raft.LastIndex(), n.raft.CurrentTerm()
		var first raft.Log
		if err := n.logs.GetLog(last, &first); err != nil {
			t.Fatal(err)
		}
		second := first
		first.Index, second.Index = last+1, last+2
		n.inbox.deliver(t.Context(), raft.RPC{RespChan: make(chan raft.RPCResponse, 1), Command: &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.server), Addr: []byte(leader.Address())},
			Term:      term, PrevLogEntry: last, PrevLogTerm: term, Entries: []*raft.Log{&first, &second},
		}})
		synctest.Wait()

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
			r := ReadIndex{Index: first.Index, Term: term, LeaderID: leader.ID(), Committed: markOf(&first)}
			tc.change(&r)
			n.inbox.noteCommitted(r)
			synctest.Wait()
			if applied, _ := n.db.Applied(); applied != tc.want || n.raft.CurrentTerm() != term {
				t.Errorf("%s: applied entry %d in term %d, want %d in term %d", tc.name, applied, n.raft.CurrentTerm(), tc.want, term)
			}
		}
		follower.kill() // its log is not the cluster's
	})
}
