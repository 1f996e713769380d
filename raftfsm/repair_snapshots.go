package raftfsm

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftshim"
)

// repairPollInterval is how often a withheld snapshot checks for the repair. A longer one delays the snapshot.
const repairPollInterval = 500 * time.Millisecond

// Raft retries a failed snapshot for ever, and each attempt flushes the state. So the transport blocks Raft's
// replication goroutine while the state file is damaged. Raft then opens a new snapshot.
var (
	errSnapshotWithheld = errors.New("raftfsm: snapshot withheld: the state file is damaged")
	errSnapshotOutdated = errors.New("raftfsm: snapshot is outdated after waiting for a repair; retrying with a new snapshot")
)

// snapshotGate is the transport that Raft calls. It withholds the snapshots that their receiver would reject.
type snapshotGate struct {
	*raftshim.Transport
	node *Node
}

// InstallSnapshot sends a snapshot, unless the state file is damaged. In that case it blocks, and returns an
// error once the file is repaired, the member is removed, or the term ends.
func (t snapshotGate) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	n := t.node
	isIntact := func() bool { return n.db.Health().Damage == nil }
	if n.raftStarted.Load() && isIntact() {
		err := t.Transport.InstallSnapshot(id, to, req, resp, data)
		// Check records the damage if it is ours.
		if textmatch.IsDamagedSnapshot(err) {
			_, checkErr := n.db.Check(n.ctx, nil)
			return errors.Join(err, checkErr)
		}
		return err
	}
	if stream, ok := data.(io.Closer); ok {
		_ = stream.Close() // closing ends the read transaction and cannot fail; Raft closes the reader again later
	}
	for t.MayBlockReplication(id, req.Term) && n.pause(n.ctx, repairPollInterval, nil) == nil {
		if isIntact() {
			return errSnapshotOutdated
		}
	}
	return errSnapshotWithheld
}
