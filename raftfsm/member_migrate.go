package raftfsm

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/storage"
)

// migrationDiskRequirement is the free disk space that this member needs to convert a leader's
// snapshot to the current file layout. It is recorded after a conversion has failed for lack of
// space.
type migrationDiskRequirement struct {
	leaderTerm  uint64 // term of the leader that sent the snapshot
	neededBytes int64
}

// migrateSnapshot converts a received snapshot if it has the file layout of an earlier release.
//
// The conversion needs disk space for a second copy. If the space is lacking, the leader would
// resend the snapshot for ever. To prevent that, this member reports a larger MinFreeDisk for the
// rest of the term. The leader then suspends replication until the member has room for that amount
// and the snapshot.
func (n *Node) migrateSnapshot(path string, sizeBytes int64) error {
	need := storage.MigrationBytes(path)
	if free := n.o.freeDiskBytes(n.dir); need > 0 && free >= 0 && free < need {
		if n.raftStarted.Load() {
			// Require at least sizeBytes more than the conversion needs. Removing the rejected
			// snapshot frees that much, which alone must not make the leader resume replication.
			n.migrationDiskRequirement.Store(&migrationDiskRequirement{n.raft.CurrentTerm(), max(n.o.MinFreeDisk, sizeBytes) + need})
		}
		return fmt.Errorf("%w: migrating the received snapshot needs up to %d MiB, and %d MiB are free", storage.ErrNoRoom, need>>20+1, free>>20)
	}
	n.migrationDiskRequirement.Store(nil)
	if need == 0 {
		return nil
	}
	return storage.Migrate(n.ctx, path, n.log)
}

// requiredFreeDiskBytes returns the value that this member reports as Heartbeat.MinFreeDisk. The
// value is normally Options.MinFreeDisk. It is larger after a snapshot from the current leader
// could not be converted for lack of space.
func (n *Node) requiredFreeDiskBytes() int64 {
	if r := n.migrationDiskRequirement.Load(); r != nil && r.leaderTerm == n.raft.CurrentTerm() {
		return r.neededBytes
	}
	return n.o.MinFreeDisk
}
