package raftfsm

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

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

// rejectCommittedOverwrite marks the leader as diverged because it tried to overwrite
// committed entries from index lo on. The returned error prevents their deletion.
func (n *Node) rejectCommittedOverwrite(lo uint64) error {
	_, leader := n.raft.LeaderWithID()
	id := roster.MemberID(leader)
	err := fmt.Errorf("%w: the leader %s has different entries from index %d on", ErrForgotten, id, lo)
	n.divergence.markDiverged(leader, fmt.Sprintf("%s has entries from index %d on that the leader %s has lost", n.id, lo, id))
	return err
}

// onLeaderSnapshotLacksBatches marks the leader as diverged because its snapshot lacks batches that
// the local state has.
func (n *Node) onLeaderSnapshotLacksBatches(err error) {
	_, leader := n.raft.LeaderWithID()
	id := roster.MemberID(leader)
	n.divergence.markDiverged(leader, fmt.Sprintf("the snapshot of the leader %s lacks batches that %s has (%v)", id, n.id, err))
}
