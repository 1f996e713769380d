package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// ErrNoSpace means that a file was not compacted because its copy would leave too little free disk
// space.
var ErrNoSpace = errors.New("raftfsm: not enough free disk to compact")

// Compaction is the result of compacting one file.
type Compaction struct {
	Before, After int64 // file size in bytes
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
	ident, err := readIdentity(dir)
	if err != nil {
		return DirCompaction{}, err
	}
	r := DirCompaction{ID: ident.ID}
	group := filepath.Join(dir, "group-0")
	path := filepath.Join(group, "state.db")
	if _, err := os.Stat(path); err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	began := time.Now()
	r.State.Before = fileops.Size(path)
	// The lock on the state file keeps the member from starting until the log is compacted too.
	db, err := storage.Open(path, storage.Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	defer func() { _ = db.Close() }() // nothing was applied, so a close error loses no data
	if err := db.Compact(context.Background()); err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	r.State.After, r.State.Took = fileops.Size(path), time.Since(began)
	r.Log, err = compactLog(group)
	return r, err
}

// compactLog compacts the Raft log file, if it exists, and returns its size before and after.
func compactLog(group string) (c Compaction, err error) {
	began := time.Now()
	path := filepath.Join(group, raftlog.FileName)
	if c.Before = fileops.Size(path); c.Before == 0 {
		return c, nil
	}
	if err := raftlog.Compact(group); err != nil {
		return c, fmt.Errorf("raftfsm: compact log: %w", err)
	}
	c.After, c.Took = fileops.Size(path), time.Since(began)
	return c, nil
}

// Compact rewrites the state file of this member without its free pages. It returns ErrNoSpace if
// the copy would leave less than Options.MinFreeDisk free.
//
// Queries and writes continue meanwhile, but flushes wait. If the head grows to more than twice its
// size limit, a leader rejects writes with ErrOverloaded.
//
// Cancelling ctx ends the wait for a running flush, but does not stop the copy.
func (n *Node) Compact(ctx context.Context) (Compaction, error) {
	if n.closing.Load() {
		return Compaction{}, ErrClosed
	}
	before := n.db.SizeBytes()
	need := before - n.db.FreeBytes() + max(0, n.o.MinFreeDisk)
	if free := n.o.freeDiskBytes(n.dir); free >= 0 && free < need {
		return Compaction{}, fmt.Errorf("%w: %d bytes are free, %d are needed", ErrNoSpace, free, need)
	}
	began := time.Now()
	if err := n.db.Compact(ctx); err != nil {
		return Compaction{}, fmt.Errorf("raftfsm: compact: %w", err)
	}
	return Compaction{Before: before, After: n.db.SizeBytes(), Took: time.Since(began)}, nil
}
