package datadir

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Report is the result of Check.
type Report struct {
	ID, UUID string
	File     storage.Report // result of checking the state file

	// LogFirst and LogLast are the first and last index of the log, or 0 if it is empty.
	LogFirst, LogLast uint64
	LogDamaged        []CorruptEntry // corrupt entries, at most storage.MaxDamaged
	LogMore           int            // number of corrupt entries not listed in LogDamaged

	// Incomplete wraps ErrIncomplete if every file is intact, but raftfsm.Open would reject the directory
	// because the files are inconsistent.
	Incomplete error

	clusterID          string // cluster ID from member.json or the Init entry
	configuration      []byte // latest encoded configuration in the log; nil if it has none
	configurationIndex uint64 // log index of the latest configuration entry
	// the log entry at the state file's applied index has a different term than the state file
	logDivergedFromState  bool
	lastTerm              uint64 // term of the last log entry
	termOfLastIntactEntry uint64 // term of the last entry before the first corrupt entry

	// token changes from the log entries that the state file lacks
	tokenChanges []storage.Token
	// the encoded commands of those changes that follow a corrupt entry
	tokenCommandsAfterDamage [][]byte
}

// CorruptEntry reports a log entry that cannot be decoded, because it is corrupt or was written by a
// newer version. A running member stops on this error.
type CorruptEntry struct {
	Index  uint64 // log index of the entry; 0 if unknown
	Reason string
}

func (e *CorruptEntry) Error() string {
	if e.Index == 0 {
		return "raftfsm: log entry: " + e.Reason
	}
	return fmt.Sprintf("raftfsm: log entry %d: %s", e.Index, e.Reason)
}

// Damaged returns the number of corrupt records and entries, or 1 for an incomplete directory.
func (r *Report) Damaged() int {
	if r.Incomplete != nil {
		return 1
	}
	return len(r.File.Damaged) + r.File.More + len(r.LogDamaged) + r.LogMore
}

// Check checks every page, record and log entry of a stopped member; see raftfsm.CheckDir.
func Check(ctx context.Context, dir string, progress func(uint64)) (Report, error) {
	var r Report
	member, err := readMemberFile(dir)
	if err != nil {
		return r, err
	}
	r.ID, r.UUID, r.clusterID = member.ID, member.UUID, member.ClusterID
	if r.File, err = storage.CheckFile(ctx, StatePath(dir), progress); err != nil {
		return r, fmt.Errorf("raftfsm: %w", err)
	}
	err = checkLogFile(ctx, GroupDir(dir), member, &r, progress)
	return r, err
}

// checkLogFile checks the Raft log and adds its findings to r. It decodes every entry, and runs the
// same consistency checks as raftfsm.Open. The argument group is the path of the log's directory.
func checkLogFile(ctx context.Context, group string, member memberFile, r *Report, progress func(uint64)) error {
	check := func(log raftlog.Reader, damage error) error {
		if err := checkLogEntries(ctx, log, r, progress); err != nil {
			return err
		}
		if damage != nil {
			r.addCorruptEntry(max(r.LogLast, r.File.State.Index)+1, damage.Error())
		}
		if r.Damaged() > 0 {
			return nil // skip the consistency check, which would fail because of the corruption
		}
		_, err := checkDataDirConsistent(log, member, r.File.State)
		return err
	}
	err := raftlog.CheckPages(group)
	if err == nil {
		err = raftlog.View(group, check)
	}
	switch {
	case errors.Is(err, ErrIncomplete):
		r.Incomplete = err
	case errors.Is(err, fileops.ErrPages), errors.As(err, new(*storage.DamagedError)):
		r.addCorruptEntry(0, err.Error())
	case err != nil:
		return fmt.Errorf("raftfsm: check log %s: %w", filepath.Join(group, raftlog.FileName), err)
	}
	return nil
}

func checkLogEntries(ctx context.Context, store raftlog.Reader, r *Report, progress func(uint64)) (err error) {
	if r.LogFirst, r.LogLast, err = raftlog.Bounds(store); err != nil {
		return err
	}
	if r.LogFirst > r.File.State.Index+1 {
		r.addCorruptEntry(r.File.State.Index+1, fmt.Sprintf("the entry is missing, the log begins at %d", r.LogFirst))
	}
	for index := r.LogFirst; index <= r.LogLast; index++ {
		if err := ctx.Err(); err != nil {
			return err
		}
		if progress != nil {
			progress(r.File.Records + index - r.LogFirst + 1)
		}
		entry, err := readEntry(store, index)
		switch {
		case errors.Is(err, raft.ErrLogNotFound):
			// A snapshot install leaves a gap in the log, so a missing entry is harmless if the
			// state file already includes it.
			if index > r.File.State.Index {
				r.addCorruptEntry(index, "the entry is missing")
			}
			continue
		case err != nil:
			r.addCorruptEntry(index, err.Error())
			continue
		case entry.Type == raft.LogConfiguration && len(r.LogDamaged) == 0:
			r.configuration, r.configurationIndex = entry.Data, index
		case entry.Type == raft.LogCommand:
			e, err := codec.Decode(entry.Data)
			if err != nil {
				r.addCorruptEntry(index, err.Error())
				continue
			}
			if e.Kind == storage.KindToken && index > r.File.State.Index && !r.logDivergedFromState {
				r.tokenChanges = append(r.tokenChanges, *e.Token)
				if len(r.LogDamaged) > 0 {
					r.tokenCommandsAfterDamage = append(r.tokenCommandsAfterDamage, entry.Data)
				}
			}
			if e.Kind == storage.KindInit && r.clusterID == "" {
				r.clusterID = e.Cluster.ID
			}
		}
		if index == r.File.State.Index && entry.Term != r.File.State.Term {
			r.logDivergedFromState = true
		}
		r.lastTerm = entry.Term
		if len(r.LogDamaged) == 0 {
			r.termOfLastIntactEntry = entry.Term
		}
	}
	return nil
}

func (r *Report) addCorruptEntry(index uint64, reason string) {
	if len(r.LogDamaged) >= storage.MaxDamaged {
		r.LogMore++
		return
	}
	r.LogDamaged = append(r.LogDamaged, CorruptEntry{Index: index, Reason: reason})
}
