package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// DirReport is what a check of the directory of a stopped member found.
type DirReport struct {
	ID, UUID string
	File     storage.Report // of the state file

	// LogFirst and LogLast are the entries of the log, 0 for an empty one.
	LogFirst, LogLast uint64
	LogDamaged        []EntryError // the first storage.MaxDamaged
	LogMore           int          // beyond those

	// Incomplete wraps ErrIncomplete if every file is intact, but Open would refuse the
	// directory because they do not fit together.
	Incomplete error

	clusterID        string // that the directory promised to join, or an entry names
	configuration    []byte // the latest of the log, encoded; nil without one
	configuredAt     uint64 // its index
	diverged         bool   // the entry at the index of the state is not the one that the state holds
	lastTerm         uint64 // of the last entry
	termBeforeDamage uint64 // of the one before the first damaged one

	tokenChanges []storage.Token // in the entries between the state and the first damage
}

// Damaged returns the number of corrupt records and entries, or 1 for an incomplete directory.
func (r *DirReport) Damaged() int {
	if r.Incomplete != nil {
		return 1
	}
	return len(r.File.Damaged) + r.File.More + len(r.LogDamaged) + r.LogMore
}

// CheckDir reads the state file and the log of a member that does not run, and
// checks every page, record and entry. progress, unless it is nil, is told now and
// then how many records and entries were looked at. The error is for a directory
// that cannot be checked: storage.ErrLocked where the member runs.
//
// If Open would refuse the content of the directory, CheckDir fails or reports damage.
func CheckDir(ctx context.Context, dir string, progress func(uint64)) (DirReport, error) {
	var r DirReport
	member, err := readMember(dir)
	if err != nil {
		return r, err
	}
	r.ID, r.UUID, r.clusterID = member.ID, member.UUID, member.ClusterID
	group := filepath.Join(dir, "group-0")
	if r.File, err = storage.CheckFile(ctx, filepath.Join(group, "state.db"), progress); err != nil {
		return r, fmt.Errorf("raftfsm: %w", err)
	}
	err = checkLogFile(ctx, group, member, &r, progress)
	return r, err
}

// readIdentity reads the identity of a directory that was a member's.
func readIdentity(dir string) (Identity, error) {
	m, err := readMember(dir)
	return m.Identity, err
}

// readMember reads member.json. Unlike loadMember, it never creates the file.
func readMember(dir string) (memberFile, error) {
	if _, err := os.Stat(filepath.Join(dir, identityFile)); errors.Is(err, fs.ErrNotExist) {
		return memberFile{}, fmt.Errorf("raftfsm: %s is not the data directory of a member: it has no %s", dir, identityFile)
	}
	return loadMember(dir, "")
}

// checkLogFile applies the checks of Open to the log in group, and decodes every entry.
func checkLogFile(ctx context.Context, group string, member memberFile, r *DirReport, progress func(uint64)) error {
	check := func(log raftlog.Reader, damage error) error {
		if err := checkEntries(ctx, log, r, progress); err != nil {
			return err
		}
		if damage != nil {
			r.entryDamaged(&EntryError{Index: max(r.LogLast, r.File.State.Index) + 1, Reason: damage.Error()})
		}
		if r.Damaged() > 0 {
			return nil // an inconsistency would only be a consequence
		}
		_, err := checkConsistent(log, member, r.File.State)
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
		r.entryDamaged(&EntryError{Reason: err.Error()})
	case err != nil:
		return fmt.Errorf("raftfsm: check log %s: %w", filepath.Join(group, raftlog.FileName), err)
	}
	return nil
}

func checkEntries(ctx context.Context, store raftlog.Reader, r *DirReport, progress func(uint64)) (err error) {
	if r.LogFirst, r.LogLast, err = logBounds(store); err != nil {
		return err
	}
	if r.LogFirst > r.File.State.Index+1 {
		r.entryDamaged(&EntryError{Index: r.File.State.Index + 1, Reason: fmt.Sprintf("it is missing, the log begins at %d", r.LogFirst)})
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
			if index > r.File.State.Index { // else an install went past the end of the log
				r.entryDamaged(&EntryError{Index: index, Reason: "it is missing"})
			}
			continue
		case err != nil:
			r.entryDamaged(&EntryError{Index: index, Reason: err.Error()})
			continue
		case entry.Type == raft.LogConfiguration && len(r.LogDamaged) == 0:
			r.configuration, r.configuredAt = entry.Data, index
		case entry.Type == raft.LogCommand:
			e, err := decodeEntry(entry.Data)
			var bad *EntryError
			if errors.As(err, &bad) {
				r.entryDamaged(&EntryError{Index: index, Reason: bad.Reason})
				continue
			}
			if e.Kind == storage.KindToken && index > r.File.State.Index && len(r.LogDamaged) == 0 && !r.diverged {
				r.tokenChanges = append(r.tokenChanges, *e.Token)
			}
			if e.Kind == storage.KindInit && r.clusterID == "" {
				r.clusterID = e.Cluster.ID
			}
		}
		if index == r.File.State.Index && entry.Term != r.File.State.Term {
			r.diverged = true
		}
		r.lastTerm = entry.Term
		if len(r.LogDamaged) == 0 {
			r.termBeforeDamage = entry.Term
		}
	}
	return nil
}

func (r *DirReport) entryDamaged(e *EntryError) {
	if len(r.LogDamaged) >= storage.MaxDamaged {
		r.LogMore++
		return
	}
	r.LogDamaged = append(r.LogDamaged, *e)
}
