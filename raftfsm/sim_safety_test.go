package raftfsm

import (
	"fmt"
	"hash/crc32"
	"sync"

	"github.com/hashicorp/raft"
)

// simSafety checks the safety properties of the Raft paper as a simulation runs. Clients would see
// few violations, because a later election or snapshot usually hides them.
type simSafety struct {
	fail func(format string, args ...any)

	mu    sync.Mutex // guards facts
	facts map[string]string
}

// agree records a value that Raft decides only once, and fails if it was decided differently before.
func (c *simSafety) agree(subject, value string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if first, ok := c.facts[subject]; ok && first != value {
		c.fail("%s is both %s and %s", subject, first, value)
	}
	c.facts[subject] = value
}

func describeSimEntry(e *raft.Log) string {
	return fmt.Sprintf("%v %08x of term %d", e.Type, crc32.ChecksumIEEE(e.Data), e.Term)
}

// checkStored checks log matching: the index and the term identify an entry.
func (c *simSafety) checkStored(e *raft.Log) {
	c.agree(fmt.Sprint("entry ", e.Index, " of term ", e.Term), describeSimEntry(e))
}

// checkCommitted checks state machine safety: all members commit the same entry at an index.
func (c *simSafety) checkCommitted(e *raft.Log) {
	c.agree(fmt.Sprint("the committed entry ", e.Index), describeSimEntry(e))
}

// checkRPC checks a request, its response, and the log of the member that has responded.
func (c *simSafety) checkRPC(receiver *Node, request, response any) {
	switch req := request.(type) {
	case *raft.RequestVoteRequest:
		if response.(*raft.RequestVoteResponse).Granted {
			c.agree(fmt.Sprint("the vote of ", receiver.ID(), " in term ", req.Term), string(req.ID))
		}
	case *raft.AppendEntriesRequest:
		c.agree(fmt.Sprint("the leader of term ", req.Term), string(req.ID))
		resp := response.(*raft.AppendEntriesResponse)
		for _, e := range req.Entries {
			c.checkStored(e)
			if resp.Success && e.Term > resp.Term { // the member may refuse to restart
				c.fail("member %s has stored an entry of term %d in term %d", receiver.ID(), e.Term, resp.Term)
			}
		}
	case *raft.InstallSnapshotRequest:
		if resp := response.(*raft.InstallSnapshotResponse); resp.Success && req.LastLogTerm > resp.Term {
			c.fail("member %s has installed a snapshot of term %d in term %d", receiver.ID(), req.LastLogTerm, resp.Term)
		}
	}
	// These entries may never be sent or applied. Reading fails after a truncation or a crash.
	var last, committed raft.Log
	if receiver.logStore.Store.GetLog(receiver.raft.LastIndex(), &last) == nil {
		c.checkStored(&last)
	}
	if receiver.logStore.Store.GetLog(receiver.raft.CommitIndex(), &committed) == nil {
		c.checkCommitted(&committed)
	}
}
