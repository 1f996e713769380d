// Package datadir manages the data directory of a member: its layout, member.json, the consistency of
// its files, recovery and restore.
package datadir

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Package raftfsm exports and documents these errors.
var (
	ErrIncomplete   = errors.New("raftfsm: the data directory is incomplete")
	ErrDamaged      = errors.New("raftfsm: the directory is damaged")
	ErrNotMember    = errors.New("raftfsm: the directory does not belong to a member")
	ErrNotEmpty     = errors.New("raftfsm: the target directory already holds a member")
	ErrHalfRestored = errors.New("raftfsm: the restore into this directory was interrupted, or is still running")
)

const (
	identityFile = "member.json"

	// ReceivedSnapshotPrefix begins the names of the snapshots that are being received in GroupDir.
	ReceivedSnapshotPrefix = "install-"
)

// GroupDir returns the directory of the log and the state file.
func GroupDir(dir string) string { return filepath.Join(dir, "group-0") }

// StatePath returns the path of the state file.
func StatePath(dir string) string { return filepath.Join(GroupDir(dir), "state.db") }

func pathExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// VolumeSizeBytes returns the size of the volume on which dir is or will be created, or -1.
func VolumeSizeBytes(dir string) int64 {
	for !pathExists(dir) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	_, total := fileops.DiskSpace(dir)
	return total
}

// Migrate converts the state file to the current layout, if necessary. That cannot be undone, so it
// first checks that the directory belongs to the member id.
func Migrate(ctx context.Context, dir, id string, log *slog.Logger) error {
	if storage.MigrationBytes(StatePath(dir)) <= 0 {
		return nil
	}
	if err := checkMemberFileExists(dir, storage.FlushedState{}); err != nil {
		return err
	}
	if pathExists(filepath.Join(dir, identityFile)) {
		if _, err := loadOrCreateMemberFile(dir, id); err != nil {
			return err
		}
	}
	// Free disk space for the converted copy. Storage removes its own temporary files.
	release, err := storage.Hold(StatePath(dir))
	if err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	if err := errors.Join(RemoveReceivedSnapshots(GroupDir(dir)), release()); err != nil {
		return err
	}
	if err := storage.Migrate(ctx, StatePath(dir), log); err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	return nil
}

// RemoveReceivedSnapshots deletes the snapshots that a killed process has left in the GroupDir group.
// The caller holds the lock on the state file.
func RemoveReceivedSnapshots(group string) error {
	files, err := os.ReadDir(group)
	for _, f := range files {
		if strings.HasPrefix(f.Name(), ReceivedSnapshotPrefix) {
			err = errors.Join(err, os.Remove(filepath.Join(group, f.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("raftfsm: remove temporary files: %w", err)
	}
	return nil
}

// CompactionCopyBytes returns the size of the temporary copy that storage writes while it compacts the state
// file in dir, or 0 if there is none.
func CompactionCopyBytes(dir string) int64 { return fileops.Size(StatePath(dir) + ".compact") }

// DamagedStatePath returns the path under which storage keeps the last damaged state file that was replaced.
func DamagedStatePath(dir string) string { return StatePath(dir) + ".damaged" }

// RemoveDamagedState durably deletes the file at DamagedStatePath, and returns its size, or 0 if there is none.
func RemoveDamagedState(dir string) (sizeBytes int64, err error) {
	path := DamagedStatePath(dir)
	sizeBytes = fileops.Size(path)

	err = os.Remove(path)
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return sizeBytes, fileops.SyncDir(GroupDir(dir))
}
