package raftfsm

import "github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"

// logOwner implements logstore.Member without adding to the API of Node.
type logOwner struct{ *Node }

func (n logOwner) FlushedIndex() uint64 {
	state, _ := n.db.FlushedState()
	return state.Index
}

func (n logOwner) AfterAppend() error {
	defer n.shim.NotifyAppend()
	return n.memberFile.ForbidShortLog()
}

// BeforeDelete checks that the log entries lo to hi may be deleted. A committed entry may be
// deleted only as part of a prefix that the state file contains. Any other attempt to delete a
// committed entry means that the leader has lost it.
func (n logOwner) BeforeDelete(lo, hi uint64) error {
	first, last, err := raftlog.Bounds(n.logStore)
	if err != nil {
		return err
	}
	state, _ := n.db.FlushedState()
	switch {
	case lo <= n.logStore.Committed() && (lo > first || hi > state.Index):
		return n.rejectCommittedOverwrite(lo)
	case lo <= first && hi >= last:
		return n.memberFile.AllowShortLog(state.Index, state)
	}
	return nil
}
