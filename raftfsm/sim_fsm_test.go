package raftfsm

import (
	"io"

	"github.com/hashicorp/raft"
)

// simFSM wraps a member's state machine to count terms, installs and recalls, and to compare members.
type simFSM struct {
	raft.BatchingFSM
	s *sim
	m *simMember
}

// ApplyBatch compares the members at every 32nd index, because a later snapshot install could hide
// a difference.
func (c *simFSM) ApplyBatch(entries []*raft.Log) (responses []any) {
	for _, e := range entries {
		c.s.safety.checkCommitted(e)
	}
	for len(entries) > 0 {
		n := 1
		for n < len(entries) && entries[n-1].Index%32 != 0 {
			n++
		}
		last := entries[n-1]
		c.s.terms.LoadOrStore(last.Term, true)

		archived := c.m.db.Stats().ArchivedMetrics
		responses = append(responses, c.BatchingFSM.ApplyBatch(entries[:n])...)
		if c.m.db.Stats().ArchivedMetrics < archived {
			c.s.retired.recalls.Add(1)
		}

		if last.Index%32 == 0 {
			c.s.compare(c.m)
		}
		entries = entries[n:]
	}
	return responses
}

func (c *simFSM) Restore(r io.ReadCloser) error {
	c.s.installs.Add(1)
	return c.BatchingFSM.Restore(r)
}
