package datadir

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/spanset"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A member's state file, unlike a backup, lacks the writes since its last flush. They are in the log
// beside it, from which a restore applies them. Like a recovery, it keeps uncommitted entries too.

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
	losses  []storage.Loss
	skipped map[string]spanset.Set // by metric, the buckets of the writes that could not be applied
}

// replayLog applies the log of the member in dir to the state file at path, which has the given losses.
// It returns the losses afterwards. An unreadable log is a loss, and not an error.
func replayLog(ctx context.Context, dir, path string, losses []storage.Loss) ([]storage.Loss, error) {
	db, err := storage.Open(path, storage.Options{FlushEvery: -1, OnFatal: func(error) {}}) // Apply and Close return the error
	if err != nil {
		return nil, err
	}
	r := logReplay{db: db, skipped: make(map[string]spanset.Set)}
	r.losses = slices.DeleteFunc(losses, func(l storage.Loss) bool { return l.Kind == storage.LossOfWrites })
	r.start, _ = db.FlushedState()
	logErr := raftlog.CheckPages(GroupDir(dir))
	if logErr == nil {
		logErr = raftlog.View(GroupDir(dir), func(log raftlog.Reader, journalErr error) error {
			return errors.Join(r.applyLog(ctx, log), journalErr)
		})
	}
	if errors.Is(logErr, storage.ErrLocked) || errors.Is(logErr, fs.ErrPermission) {
		return nil, errors.Join(logErr, db.Close())
	}
	err = errors.Join(ctx.Err(), db.Flush(ctx))
	if end, _ := db.FlushedState(); logErr != nil {
		span := window.Span{From: end.ClockMs / 1000, To: window.MaxTime}
		r.losses = append(r.losses, storage.Loss{Kind: storage.LossOfWrites, Span: span})
	}
	for _, metric := range slices.Sorted(maps.Keys(r.skipped)) {
		for _, span := range r.skipped[metric] {
			r.losses = append(r.losses, storage.Loss{Kind: storage.LossOfValues, Metric: window.Metric(metric), Span: span})
		}
	}
	return r.losses, errors.Join(err, db.Close())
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
	if r.hasLost(storage.LossOfCheckpoints) {
		for _, m := range e.Marked {
			r.noteSkipped(m.Deltas)
		}
		e.Marked = nil
	}
	lacksProducers := r.hasLost(storage.LossOfDeduplication)
	e.Batches = slices.DeleteFunc(e.Batches, func(b storage.Batch) bool {
		mayBeRetry := lacksProducers && b.SeenMs <= r.start.ClockMs
		if mayBeRetry {
			r.noteSkipped(b.Deltas)
		}
		return mayBeRetry
	})
	outcomes, err := r.db.Apply(&e)
	for i, b := range e.Batches {
		if err == nil && lacksProducers && outcomes[i].Status == storage.SeqWindow {
			r.noteSkipped(b.Deltas)
		}
	}
	return err
}

func (r *logReplay) hasLost(kind storage.LossKind) bool {
	return slices.ContainsFunc(r.losses, func(l storage.Loss) bool { return l.Kind == kind })
}

func (r *logReplay) noteSkipped(deltas []storage.Delta) {
	for _, d := range deltas {
		span := window.Span{From: d.Start, To: d.Start + 1}.Outward(r.start.Cluster.Tiers.Base())
		r.skipped[d.Metric] = spanset.Add(r.skipped[d.Metric], span)
	}
}
