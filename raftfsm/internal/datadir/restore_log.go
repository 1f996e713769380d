package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A member's state file, unlike a backup, lacks the writes since its last flush. They are in the log
// beside it, from which a restore applies them. Like a recovery, it keeps uncommitted
// entries too, because the stored commit index lags behind the acknowledgements.

// memberDirOf returns the data directory whose state file is at path, or "" for any other file.
func memberDirOf(path string) string {
	path, err := filepath.Abs(path)
	if dir := filepath.Dir(filepath.Dir(path)); err == nil && StatePath(dir) == path {
		return dir
	}
	return ""
}

// logReplay applies a member's log to a copy of its state file.
type logReplay struct {
	db      *storage.DB
	start   storage.FlushedState
	skipped map[string]spanset.Set // by metric, the buckets of the writes that could not be applied

	lacksCheckpoints, lacksProducers, lacksPendingList bool
}

// replayLog applies the source member's log to the state file at path. With AcceptDamage, a corrupt or
// missing log is a loss, and not an error.
func (r *restoreJob) replayLog(ctx context.Context, path string) error {
	db, err := openStagedFile(path)
	if err != nil {
		return err
	}
	r.Losses = slices.DeleteFunc(r.Losses, func(l storage.Loss) bool { return l.Kind == storage.LossOfWrites })
	replay := logReplay{
		db: db, skipped: make(map[string]spanset.Set),
		lacksCheckpoints: r.hasLost(storage.LossOfCheckpoints), lacksProducers: r.hasLost(storage.LossOfDeduplication),
		lacksPendingList: r.hasLost(storage.LossOfPending),
	}
	replay.start, _ = db.FlushedState()
	r.LogErr = replay.applyLogOf(ctx, r.sourceDir)
	if errors.Is(r.LogErr, storage.ErrLocked) || fileops.IsSystemError(r.LogErr) {
		return errors.Join(r.LogErr, db.Close())
	}
	if r.LogErr != nil && !r.o.AcceptDamage {
		err := fmt.Errorf("%s is a member's state file, but the log with its latest writes cannot be read: %w%.0w", r.backupPath, r.LogErr, ErrDamaged)
		return errors.Join(err, db.Close())
	}
	err = errors.Join(ctx.Err(), db.Flush(ctx))
	end, _ := db.FlushedState()
	r.LogEntries = end.Index - replay.start.Index
	if r.LogErr != nil {
		span := window.Span{From: end.ClockMs / 1000, To: window.MaxTime}
		r.Losses = append(r.Losses, storage.Loss{Kind: storage.LossOfWrites, Span: span})
	}
	for _, metric := range slices.Sorted(maps.Keys(replay.skipped)) {
		for _, span := range replay.skipped[metric] {
			r.Losses = append(r.Losses, storage.Loss{Kind: storage.LossOfValues, Metric: window.Metric(metric), Span: span})
		}
	}
	return errors.Join(err, db.Close())
}

// OpenReplayedCopy copies the state file of a stopped member to path, and applies the member's log to
// the copy. It fails if part of either cannot be read.
func OpenReplayedCopy(ctx context.Context, dir, path string) (*storage.DB, error) {
	if err := copyFile(path, StatePath(dir)); err != nil {
		return nil, err
	}
	db, err := openStagedFile(path)
	if err != nil {
		return nil, err
	}

	replay := logReplay{db: db}
	replay.start, _ = db.FlushedState()
	if err := cmp.Or(replay.applyLogOf(ctx, dir), ctx.Err()); err != nil {
		return nil, errors.Join(err, db.Kill())
	}
	return db, nil
}

// applyLogOf applies the log in a member's data directory.
func (r *logReplay) applyLogOf(ctx context.Context, dir string) error {
	if err := raftlog.CheckPages(GroupDir(dir)); err != nil {
		return err
	}
	return raftlog.View(GroupDir(dir), func(log raftlog.Reader, journalErr error) error {
		return errors.Join(r.applyLog(ctx, log), journalErr)
	})
}

// applyLog applies the entries that follow the state file, up to the first unreadable one.
func (r *logReplay) applyLog(ctx context.Context, log raftlog.Reader) error {
	if entry, err := readEntry(log, r.start.Index); err == nil && entry.Term != r.start.Term {
		return nil // a snapshot has superseded the log
	}
	last, err := log.LastIndex()
	for index := r.start.Index + 1; index <= last && err == nil && ctx.Err() == nil; index++ {
		var entry raft.Log
		if entry, err = readEntry(log, index); err == nil && entry.Type == raft.LogCommand {
			err = r.applyCommand(&entry)
		}
	}
	return err
}

// applyCommand applies an entry. The log also holds retries, so it skips the writes that only a lost
// table could have recognised as such.
func (r *logReplay) applyCommand(entry *raft.Log) error {
	e, err := codec.Decode(entry.Data)
	if err != nil {
		return err
	}
	e.Index, e.Term = entry.Index, entry.Term
	if r.lacksCheckpoints {
		for _, m := range e.Marked {
			r.noteSkipped(m.Deltas)
		}
		e.Marked = nil
	}
	if r.lacksPendingList && e.Kind == storage.KindPending {
		// These records refer to the lost ones, until a base begins.
		if r.lacksPendingList = !e.Pending.BeginsBase || e.WriterTerm != e.Term; r.lacksPendingList {
			e.Kind = storage.KindTick
		}
	}

	outcomes, err := r.db.Apply(&e)
	if err != nil || !r.lacksProducers {
		return err
	}
	for i, b := range e.Batches {
		if status := outcomes[i].Status; status == storage.SeqWindow || status == storage.TooOldToDeduplicate {
			r.noteSkipped(b.Deltas)
		}
	}
	return nil
}

func (r *logReplay) noteSkipped(deltas []storage.Delta) {
	for _, d := range deltas {
		span := window.Span{From: d.Start, To: d.Start + 1}.Outward(r.start.Cluster.Tiers.Base())
		r.skipped[d.Metric] = spanset.Add(r.skipped[d.Metric], span)
	}
}
