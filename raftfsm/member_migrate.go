package raftfsm

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage"
)

// Migrating a state file (storage.Migrate) cannot be undone: earlier releases can no longer open
// the file. So the options and the identity are validated first. If they are invalid, the file
// stays unchanged.

func statePath(dir string) string { return filepath.Join(dir, "group-0", "state.db") }

// NeedsMigration reports whether the state file in a data directory has the layout of an earlier
// release. It is false while the member runs.
func NeedsMigration(dir string) bool { return storage.MigrationBytes(statePath(dir)) > 0 }

// Migrate converts the state file in o.Dir to the current layout, and logs the progress. Open
// does the same, but cannot be interrupted. If ctx ends, or the options do not fit the
// directory, the file is unchanged.
func Migrate(ctx context.Context, o Options) error {
	o, err := o.validateAndSetDefaults()
	if err != nil {
		return err
	}
	return migrateDir(ctx, &o)
}

func migrateDir(ctx context.Context, o *Options) error {
	if !NeedsMigration(o.Dir) {
		return nil
	}
	if err := checkMemberFileExists(o.Dir, storage.FlushedState{}); err != nil {
		return err
	}
	if pathExists(filepath.Join(o.Dir, identityFile)) {
		if _, err := loadOrCreateMemberFile(o.Dir, o.ID); err != nil {
			return err
		}
	}
	if err := removeTempFiles(statePath(o.Dir)); err != nil {
		return err
	}
	if err := storage.Migrate(ctx, statePath(o.Dir), o.Logger); err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	return nil
}

// removeTempFiles deletes the temporary files that a killed process left next to the state file:
// received snapshots, and converted copies made by read-only commands.
func removeTempFiles(state string) error {
	release, err := storage.Hold(state)
	if err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	defer func() { _ = release() }() // nothing was written, so a failed unlock loses no data
	dir := filepath.Dir(state)
	files, err := os.ReadDir(dir)
	for _, f := range files {
		if name := f.Name(); err == nil && (strings.HasPrefix(name, receivedSnapshotPrefix) || strings.HasSuffix(name, ".migrate")) {
			err = os.Remove(filepath.Join(dir, name))
		}
	}
	if err != nil {
		return fmt.Errorf("raftfsm: remove temporary files: %w", err)
	}
	return nil
}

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
