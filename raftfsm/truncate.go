package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// heldShare is the part of the free disk that may be taken by the pages of the state that
	// are kept for a snapshot or backup on its way, and as much again by the log that is kept
	// for other members. More helps members behind slower links, less leaves more to values.
	heldShare = 8

	// shrinkRetry is the pause after a failed attempt to shrink the log file.
	shrinkRetry = 10 * time.Minute
)

// truncate takes a snapshot, which is a flush, whenever the log has too many entries or
// bytes, and deletes the entries that no member needs.
func (n *Node) truncate() {
	ticker := time.NewTicker(n.o.SnapshotInterval)
	defer ticker.Stop()
	var last, shrinkFailed time.Time
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-ticker.C:
			n.db.BoundStreams(n.mostHeld())
			if time.Since(shrinkFailed) < shrinkRetry {
				break
			}
			if err := n.shrinkLog(); err != nil && n.ctx.Err() == nil {
				shrinkFailed = time.Now()
				n.log.Warn("log file was not shrunk", "error", err)
			}
		case <-n.logs.grown:
			// Between two looks only a burst matters, and that once a second.
			if time.Since(last) < time.Second {
				continue
			}
		}
		if !n.tooLong() && !n.holder.watching() {
			continue
		}
		last = time.Now()
		keep := n.reviewHolds()
		if !n.tooLong() || !n.worthCutting(keep) {
			continue
		}
		if err := n.snapshotKeeping(n.ctx, keep); err != nil && n.ctx.Err() == nil {
			n.log.Warn("log was not cut", "error", err)
		}
	}
}

func (n *Node) tooLong() bool {
	entries, bytes := n.logs.size()
	return entries >= n.o.SnapshotEntries+n.o.TrailingLogs || bytes >= n.o.SnapshotBytes
}

// worthCutting reports whether the entries before keep, 0 for no limit, are worth a flush.
func (n *Node) worthCutting(keep uint64) bool {
	if keep == 0 {
		return true
	}
	entries, bytes := n.logs.size()
	keptEntries, keptBytes := n.logs.sizeFrom(keep)
	return entries > keptEntries+n.o.SnapshotEntries/2 || bytes > keptBytes+n.o.SnapshotBytes/2
}

func (n *Node) mostHeld() int64 {
	free := n.o.freeDisk(n.dir)
	if free < 0 {
		return math.MaxInt64 // not known
	}
	return free / heldShare
}

// trailing is how many entries stay behind a cut: TrailingLogs, or as many as half of
// SnapshotBytes holds.
func (n *Node) trailing() uint64 { return n.logs.trailing(n.o.TrailingLogs, n.o.SnapshotBytes/2) }

// Snapshot flushes the state and cuts the log behind it, now. It keeps no entries for
// members that lack them.
func (n *Node) Snapshot(ctx context.Context) error { return n.snapshotKeeping(ctx, 0) }

// snapshotKeeping is Snapshot, but keeps the entries from keep on, unless that is 0.
func (n *Node) snapshotKeeping(ctx context.Context, keep uint64) error {
	rc := n.raft.ReloadableConfig()
	rc.TrailingLogs = n.trailing()
	if err := n.raft.ReloadConfig(rc); err != nil {
		return fmt.Errorf("raftfsm: snapshot: %w", err)
	}
	// TrailingLogs cannot express keep: it counts from the end, which moves during the flush.
	n.logs.keepFrom.Store(keep)
	defer n.logs.keepFrom.Store(0)
	err := n.await(ctx, func() raft.Future { return n.raft.Snapshot() })
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("raftfsm: snapshot: %w", err)
	}
	n.tally.snapshots.Add(1)
	return nil
}

// shrinkLog gives the space of a log that was held back to the file system. Ordinary
// truncation frees less than twice SnapshotBytes, which the next appends use again.
func (n *Node) shrinkLog() error {
	_, bytes := n.logs.size()
	unused := n.logs.FreeBytes()
	if unused <= 2*max(n.o.SnapshotBytes, bytes) {
		return nil
	}
	if free := n.o.freeDisk(n.dir); free >= 0 && free < 4*bytes {
		return nil // the copy could fill the disk
	}
	began := time.Now()
	shrunk, err := n.logs.Shrink(n.ctx)
	if shrunk {
		n.log.Info("log file shrunk", "freed_bytes", unused, "took", time.Since(began))
	}
	return err
}
