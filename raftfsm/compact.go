package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// ErrNoSpace means that a file was not compacted because its copy would leave too little free disk
// space.
var ErrNoSpace = errors.New("raftfsm: not enough free disk to compact")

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
