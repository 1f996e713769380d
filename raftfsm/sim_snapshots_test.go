package raftfsm

import "github.com/hashicorp/raft"

// A late snapshot does harm only between an append and the request that commits it. A duplicate with a random delay
// almost never meets that moment, so some seeds aim at it.

// simSnapshotSender sends one snapshot to one peer.
type simSnapshotSender func(*raft.InstallSnapshotResponse) error

// duplicatesSnapshots selects two of every five seeds, half of the slow ones among them.
func (n *simNet) duplicatesSnapshots() bool { return n.seed%10 < 4 }

// duplicateSnapshot is called after each append to a peer, before the leader sees the response. It delivers the last
// snapshot again, until that has failed once.
func (t *simTransport) duplicateSnapshot(id raft.ServerID) {
	send, ok := t.snapshotByPeer.Load(id)
	if !ok {
		return
	}
	var resp raft.InstallSnapshotResponse
	if err := send.(simSnapshotSender)(&resp); err != nil || !resp.Success {
		t.snapshotByPeer.Delete(id)
	}
}

// joinBySnapshot adds a member to an idle cluster with truncated logs, so that its promotion directly follows a
// snapshot. It then shrinks the cluster again.
func (s *sim) joinBySnapshot() {
	s.log.Info("fault", "kind", "join by snapshot")
	for _, m := range s.members() {
		s.snapshot(m)
	}
	s.join()
	s.shrink()
}
