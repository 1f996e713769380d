package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// These functions work on the data directory of a stopped member.

// CheckDir checks every page, record and log entry of a stopped member. progress, if not nil, is
// called periodically with the number of records and entries checked. An error means that the
// directory could not be checked; it is storage.ErrLocked if the member is running.
//
// If Open would reject the content of the directory, CheckDir fails or reports damage.
func CheckDir(ctx context.Context, dir string, progress func(uint64)) (DirReport, error) {
	r, err := datadir.Check(ctx, dir, progress)
	return DirReport{
		ID: r.ID, UUID: r.UUID, File: r.File, LogFirst: r.LogFirst, LogLast: r.LogLast, LogMore: r.LogMore, Incomplete: r.Incomplete,
		LogDamaged: lists.Map(r.LogDamaged, func(e datadir.CorruptEntry) EntryError { return EntryError(e) }),
	}, err
}

// DirReport is the result of CheckDir.
type DirReport struct {
	ID, UUID string
	File     storage.Report // result of checking the state file

	// LogFirst and LogLast are the first and last index of the log, or 0 if it is empty.
	LogFirst, LogLast uint64
	LogDamaged        []EntryError // corrupt entries, at most storage.MaxDamaged
	LogMore           int          // number of corrupt entries not listed in LogDamaged

	// Incomplete wraps ErrIncomplete if every file is intact, but Open would reject the directory
	// because the files are inconsistent.
	Incomplete error
}

// Damaged returns the number of corrupt records and entries, or 1 for an incomplete directory.
func (r *DirReport) Damaged() int {
	return (&datadir.Report{File: r.File, LogMore: len(r.LogDamaged) + r.LogMore, Incomplete: r.Incomplete}).Damaged()
}

// Recover turns a stopped member into a single-member cluster that keeps its state and log. It is
// safe to repeat. It returns storage.ErrLocked if the member is running.
func Recover(ctx context.Context, dir string, o RecoverOptions) (Recovery, error) {
	r, err := datadir.Recover(ctx, dir, datadir.RecoverOptions(o))
	if e, ok := errors.AsType[*datadir.CorruptEntry](err); ok {
		err = fmt.Errorf("%w%.0w", err, (*EntryError)(e)) // wrap the exported type too, without repeating its text
	}
	others := lists.Map(r.Others, describeMember)
	slices.SortFunc(others, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return Recovery{
		ID: r.ID, ClusterID: r.ClusterID, Address: r.Address, Voter: r.Voter, Alone: r.Alone, Others: others, StateIndex: r.StateIndex,
		LogLast: r.LogLast, LogTerm: r.LogTerm, Kept: r.Kept, Dropped: r.Dropped, Damaged: r.Damaged, Tokens: r.Tokens,
	}, err
}

// RecoverOptions configure Recover.
type RecoverOptions struct {
	// DryRun reports the result without changing the directory.
	DryRun bool
	// AcceptDamage allows the recovery of a corrupt directory. Corrupt records remain, and the log
	// is truncated before its first corrupt entry, except for changes of tokens.
	AcceptDamage bool
	// Progress, if not nil, is called with the number of records and entries checked.
	Progress func(uint64)
}

// Recovery is the result of Recover.
type Recovery struct {
	ID, ClusterID string
	Address       string // the member's address in the old configuration
	Voter         bool   // the member was a voter
	// Alone is set if the member already forms a cluster on its own, and no file of its directory
	// is missing.
	Alone  bool
	Others []Member

	StateIndex       uint64 // last index in the state file
	LogLast, LogTerm uint64 // index and term of the last log entry that is kept
	// Kept is the number of entries after StateIndex, committed or not, that the member will apply
	// when it starts.
	Kept uint64
	// Dropped is the number of entries removed from the end of the log, because they follow a
	// corrupt entry or were superseded by a snapshot.
	Dropped uint64
	Damaged []*storage.DamagedError // corrupt records, which recovery does not repair

	// Tokens are the access tokens that will be valid once the log is applied. The member may have
	// missed a revocation.
	Tokens []storage.Token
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
	r, err := datadir.Restore(ctx, file, dir, datadir.RestoreOptions(o))
	return Restored(r), err
}

// RestoreOptions configure Restore.
type RestoreOptions struct {
	// ID is the ID of the new member. It defaults to the ID of the replaced member, or a random ID.
	ID string
	// NewCluster assigns a new cluster ID, so that clients of the old cluster are rejected. The ID
	// keeps its last 16 hex digits, by which a gateway recognises copies of one cluster.
	NewCluster bool
	// Force allows an existing member in the directory to be deleted.
	Force bool
	// Progress, if not nil, is called with the number of records checked.
	Progress func(uint64)
	// Logger, if not nil, receives the progress of converting a backup of an earlier release.
	Logger *slog.Logger
	// AcceptDamage restores the readable part of a corrupt file; see Restored.Losses.
	AcceptDamage bool
	// From, if not nil, supplies the backup, and the file name serves only for messages. A truncated
	// stream is rejected even with AcceptDamage.
	From io.Reader
}

// Restored is the result of Restore.
type Restored struct {
	ID     string
	State  storage.FlushedState
	Tokens []storage.Token
	// TokensAreCurrent is set if the replaced member could tell how the tokens have changed since the
	// backup. Otherwise Tokens may include revoked ones.
	TokensAreCurrent bool
	// Again is set if the directory held an interrupted restore, which this call has restarted.
	Again bool
	// Losses lists the data that could not be read.
	Losses []storage.Loss

	// LogEntries counts the entries applied from the member's log. The last ones may be uncommitted.
	LogEntries uint64
	// LogErr says why the rest of that log could not be applied. Losses then has a storage.LossOfWrites.
	LogErr error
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
