package raftfsm

import (
	"context"
	"io"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Backup returns a reader for the state file of this member, with its metadata and size in bytes.
// The file contains every write acknowledged before the call, or with window.Stale every write
// applied locally. See storage.DB.OpenStream for when the reader is aborted.
func (n *Node) Backup(ctx context.Context, read window.Read) (io.ReadCloser, storage.FlushedState, int64, error) {
	if err := n.readBarrier(ctx, read, 0); err != nil {
		return nil, storage.FlushedState{}, 0, err
	}
	if !n.isInitialised() {
		return nil, storage.FlushedState{}, 0, storage.ErrNotInitialised
	}
	// Flush until no delete is pending, because a file with an unfinished delete cannot be queried.
	for first := true; first || n.db.Removing() > 0; first = false {
		if err := n.db.Flush(ctx); err != nil {
			return nil, storage.FlushedState{}, 0, err
		}
	}
	return n.db.OpenStream(ctx)
}

// Snapshot flushes the state and truncates the log immediately. It keeps no extra entries for
// lagging members.
func (n *Node) Snapshot(ctx context.Context) error { return n.truncator.snapshotKeepingLogFrom(ctx, 0) }
