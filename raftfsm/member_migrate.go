package raftfsm

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage"
)

// Earlier releases cannot open a state file once it is migrated (storage.Migrate). So a start
// that is refused for its options or its identity must be refused before that.

func statePath(dir string) string { return filepath.Join(dir, "group-0", "state.db") }

// NeedsMigration reports whether the state file in a data directory has the layout of an earlier
// release. It is false while the member runs.
func NeedsMigration(dir string) bool { return storage.MigrationBytes(statePath(dir)) > 0 }

// Migrate converts the state file in o.Dir to the current layout, and logs the progress. Open
// does the same, but cannot be interrupted. If ctx ends, or the options do not fit the
// directory, the file is unchanged.
func Migrate(ctx context.Context, o Options) error {
	o, err := o.check()
	if err != nil {
		return err
	}
	return migrateDir(ctx, &o)
}

func migrateDir(ctx context.Context, o *Options) error {
	if !NeedsMigration(o.Dir) {
		return nil
	}
	if err := checkIdentity(o.Dir, storage.FlushedState{}); err != nil {
		return err
	}
	if exists(filepath.Join(o.Dir, identityFile)) {
		if _, err := loadMember(o.Dir, o.ID); err != nil {
			return err
		}
	}
	if err := removeLeftovers(statePath(o.Dir)); err != nil {
		return err
	}
	if err := storage.Migrate(ctx, statePath(o.Dir), o.Logger); err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	return nil
}

// removeLeftovers frees the space that a killed process has left beside a state file:
// a received snapshot, or the converted copy of a command that only reads.
func removeLeftovers(state string) error {
	release, err := storage.Hold(state)
	if err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	defer func() { _ = release() }() // nothing was written
	dir := filepath.Dir(state)
	files, err := os.ReadDir(dir)
	for _, f := range files {
		if name := f.Name(); err == nil && (strings.HasPrefix(name, installPrefix) || strings.HasSuffix(name, ".migrate")) {
			err = os.Remove(filepath.Join(dir, name))
		}
	}
	if err != nil {
		return fmt.Errorf("raftfsm: remove temporary files: %w", err)
	}
	return nil
}

// snapshotRoom is the free disk that a member needs for the snapshot of a leader of an earlier
// release, after one did not fit.
type snapshotRoom struct {
	term  uint64 // of that leader
	bytes int64
}

// migrateSnapshot converts a received snapshot if a leader of an earlier release has sent it.
//
// That leader knows nothing of the converted copy, and would send its snapshot for ever to a
// member that has no room for one. So the member reports a larger reserve for the rest of the
// term. The leader then sets it aside until it has that much, and the snapshot's size too.
func (n *Node) migrateSnapshot(path string, sizeBytes int64) error {
	need := storage.MigrationBytes(path)
	if free := n.o.freeDisk(n.dir); need > 0 && free >= 0 && free < need {
		if n.up.Load() {
			// This is more than is free once the snapshot is removed again.
			n.room.Store(&snapshotRoom{n.raft.CurrentTerm(), max(n.o.MinFreeDisk, sizeBytes) + need})
		}
		return fmt.Errorf("%w: its converted copy needs up to %d MiB, and %d MiB are free", storage.ErrNoRoom, need>>20+1, free>>20)
	}
	n.room.Store(nil)
	if need == 0 {
		return nil
	}
	return storage.Migrate(n.ctx, path, n.log)
}

// reportedReserve returns the value of Heartbeat.MinFreeDisk for this member.
func (n *Node) reportedReserve() int64 {
	if r := n.room.Load(); r != nil && r.term == n.raft.CurrentTerm() {
		return r.bytes
	}
	return n.o.MinFreeDisk
}
