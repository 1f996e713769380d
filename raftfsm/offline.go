package raftfsm

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// These functions work on the data directory of a stopped member.

// The options and results of these functions, which package datadir documents.
//
//nolint:revive // an alias needs no comment of its own
type (
	DirReport      = datadir.Report
	RecoverOptions = datadir.RecoverOptions
	Recovery       = datadir.Recovery
	FormerPeer     = datadir.Peer
	RestoreOptions = datadir.RestoreOptions
	Restored       = datadir.Restored
)

// CheckDir checks every page, record and log entry of a stopped member. progress, if not nil, is
// called periodically with the number of records and entries checked. An error means that the
// directory could not be checked; it is storage.ErrLocked if the member is running.
//
// If Open would reject the content of the directory, CheckDir fails or reports damage.
func CheckDir(ctx context.Context, dir string, progress func(uint64)) (DirReport, error) {
	return datadir.Check(ctx, dir, progress)
}

// Recover turns a stopped member into a single-member cluster that keeps its state and log. It is
// safe to repeat. It returns storage.ErrLocked if the member is running.
func Recover(ctx context.Context, dir string, o RecoverOptions) (Recovery, error) {
	return datadir.Recover(ctx, dir, o)
}

// Restore creates a single-member cluster in dir from a backup file, including its deduplication
// table. A corrupt or invalid file changes nothing (ErrDamaged). A member that is running in dir
// (storage.ErrLocked), or starts there meanwhile, is not touched. An interrupted restore is
// restarted from the beginning.
//
// If file is the state file in a stopped member's directory, the later entries of that member's log
// are applied too. The file and the log are never modified.
//
// The tokens are those of the replaced member, as far as its files are readable and not older.
func Restore(ctx context.Context, file, dir string, o RestoreOptions) (Restored, error) {
	return datadir.Restore(ctx, file, dir, o)
}

// NeedsMigration reports whether the state file in a data directory has the layout of an earlier
// release. It is false while the member runs.
func NeedsMigration(dir string) bool { return storage.MigrationBytes(datadir.StatePath(dir)) > 0 }

// Migrate converts the state file in o.Dir to the current layout, and logs the progress. Open
// does the same, but cannot be interrupted. If ctx ends, or the options do not fit the
// directory, the file is unchanged.
func Migrate(ctx context.Context, o Options) error {
	o, err := o.validateAndSetDefaults()
	if err != nil {
		return err
	}
	if err := checkCanHoldUpgrade(o); err != nil {
		return err
	}
	return datadir.Migrate(ctx, o.Dir, o.ID, o.Logger)
}

// Compaction is the result of compacting one file.
type Compaction struct {
	Before, After int64 // size of the file's pages in bytes, without its unwritten end
	Took          time.Duration
}

// DirCompaction is the result of CompactDir.
type DirCompaction struct {
	ID         string // member ID
	State, Log Compaction
}

// CompactDir compacts the state file and the log of a stopped member. It returns storage.ErrLocked
// if the member is running. A state file of an earlier release is migrated.
func CompactDir(dir string) (DirCompaction, error) {
	ident, err := datadir.ReadIdentity(dir)
	if err != nil {
		return DirCompaction{}, err
	}
	r := DirCompaction{ID: ident.ID}
	group := datadir.GroupDir(dir)
	path := filepath.Join(group, "state.db")
	if _, err := os.Stat(path); err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	began := time.Now()
	r.State.Before = raftlog.ReadPageBytes(path) // Open may already compact the file
	// The lock on the state file keeps the member from starting until the log is compacted too.
	db, err := storage.Open(path, storage.Options{FlushEvery: -1, KeepLayout: true, OnFatal: func(error) {}})
	if err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	defer func() { _ = db.Close() }() // nothing was applied, so a close error loses no data
	if err := db.Compact(context.Background()); err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	r.State.After, r.State.Took = db.PageBytes(), time.Since(began)
	r.Log, err = compactLog(group)
	return r, err
}

// compactLog compacts the Raft log file, if it exists, and returns its size before and after.
func compactLog(group string) (c Compaction, err error) {
	began := time.Now()
	path := filepath.Join(group, raftlog.FileName)
	if c.Before = raftlog.ReadPageBytes(path); c.Before == 0 {
		return c, nil
	}
	if err := raftlog.Compact(group); err != nil {
		return c, fmt.Errorf("raftfsm: compact log: %w", err)
	}
	c.After, c.Took = raftlog.ReadPageBytes(path), time.Since(began)
	return c, nil
}

// EpochBeganSince reports whether the restore or recovery that named an epoch ran in the second of t, or later.
func EpochBeganSince(epoch string, t time.Time) bool { return epoch >= datadir.EpochPrefix(t) }
