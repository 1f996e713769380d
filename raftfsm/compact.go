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

// ErrNoSpace says that a file was not compacted, because the copy would leave the
// disk too full.
var ErrNoSpace = errors.New("raftfsm: not enough free disk to compact")

// Compaction is what it did to the state file.
type Compaction struct {
	Before, After int64 // bytes
	Took          time.Duration
}

// DirCompaction is what CompactDir did.
type DirCompaction struct {
	ID         string // of the member
	State, Log Compaction
}

// CompactDir compacts the state file and the log of a member that does not run,
// whatever they hold. storage.ErrLocked says that it does. A state file of an earlier
// release is migrated.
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
	// Its lock keeps the member from being started until the log is done too.
	db, err := storage.Open(path, storage.Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	defer func() { _ = db.Close() }() // nothing was applied
	if err := db.Compact(context.Background()); err != nil {
		return r, fmt.Errorf("raftfsm: compact: %w", err)
	}
	r.State.After, r.State.Took = fileops.Size(path), time.Since(began)
	r.Log, err = compactLog(group)
	return r, err
}

// compactLog compacts the log, if there is one, and measures the effect.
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

// Compact rewrites the state file of this member without the space that holds
// nothing. Questions and writes go on; flushes wait, so that a leader refuses
// values (ErrOverloaded) when more than two head limits come in meanwhile. It is
// refused with ErrNoSpace where the copy would leave less free disk than
// Options.MinFreeDisk. ctx ends the wait for a flush, not the copy.
func (n *Node) Compact(ctx context.Context) (Compaction, error) {
	if n.closing.Load() {
		return Compaction{}, ErrClosed
	}
	before := n.db.SizeBytes()
	need := before - n.db.FreeBytes() + max(0, n.o.MinFreeDisk)
	if free := n.o.freeDisk(n.dir); free >= 0 && free < need {
		return Compaction{}, fmt.Errorf("%w: %d bytes are free, %d are needed", ErrNoSpace, free, need)
	}
	began := time.Now()
	if err := n.db.Compact(ctx); err != nil {
		return Compaction{}, fmt.Errorf("raftfsm: compact: %w", err)
	}
	return Compaction{Before: before, After: n.db.SizeBytes(), Took: time.Since(began)}, nil
}
