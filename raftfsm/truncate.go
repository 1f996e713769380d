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
	// retainedDiskDivisor limits the disk space used for slow peers to an eighth of the free space.
	// The limit applies separately to log entries kept for lagging members, and to old bbolt pages
	// kept for a snapshot or backup. A smaller divisor helps members on slow links; a larger one
	// leaves more space for data.
	retainedDiskDivisor = 8

	// shrinkRetryInterval is the pause after a failed attempt to shrink the log file.
	shrinkRetryInterval = 10 * time.Minute
)

// truncateLoop takes a snapshot, which is a flush, whenever the log has too many entries or bytes,
// and deletes the entries that no member needs.
func (n *Node) truncateLoop() {
	ticker := time.NewTicker(n.o.SnapshotInterval)
	defer ticker.Stop()
	var last, shrinkFailed time.Time
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-ticker.C:
			n.db.BoundStreams(n.maxPinnedDiskBytes())
			if time.Since(shrinkFailed) < shrinkRetryInterval {
				break
			}
			if err := n.shrinkLog(); err != nil && n.ctx.Err() == nil {
				shrinkFailed = time.Now()
				n.log.Warn("log file was not shrunk", "error", err)
			}
		case <-n.logStore.Appended():
			// Check after appends too, because a burst of writes can outrun the ticker. Limit these
			// checks to one per second.
			if time.Since(last) < time.Second {
				continue
			}
		}
		if !n.isLogTooLong() && !n.laggingPeers.hasLaggingPeer() {
			continue
		}
		last = time.Now()
		keep := n.firstIndexNeededByPeers()
		if !n.isLogTooLong() || !n.wouldTruncationFreeEnough(keep) {
			continue
		}
		if err := n.snapshotKeepingLogFrom(n.ctx, keep); err != nil && n.ctx.Err() == nil {
			n.log.Warn("log truncation failed", "error", err)
		}
	}
}

func (n *Node) isLogTooLong() bool {
	entries, bytes := n.logStore.Size()
	return entries >= n.o.SnapshotEntries+n.o.TrailingLogs || bytes >= n.o.SnapshotBytes
}

// wouldTruncationFreeEnough reports whether a truncation is worth the flush that it needs. The
// argument keep is the first log index that other members still need, or 0 if they need none.
func (n *Node) wouldTruncationFreeEnough(keep uint64) bool {
	if keep == 0 {
		return true
	}
	entries, bytes := n.logStore.Size()
	keptEntries, keptBytes := n.logStore.SizeFrom(keep)
	return entries > keptEntries+n.o.SnapshotEntries/2 || bytes > keptBytes+n.o.SnapshotBytes/2
}

// maxPinnedDiskBytes returns how much disk space an outgoing snapshot or backup may pin. While it
// reads the state file, bbolt cannot reuse old pages. A reader that exceeds the limit is aborted.
func (n *Node) maxPinnedDiskBytes() int64 {
	free := n.o.freeDiskBytes(n.dir)
	if free < 0 {
		return math.MaxInt64 // free space is unknown
	}
	return free / retainedDiskDivisor
}

// trailingEntryCount returns the number of entries to keep after a truncation: TrailingLogs, but no
// more than fit in half of SnapshotBytes.
func (n *Node) trailingEntryCount() uint64 {
	return n.logStore.TrailingEntryCount(n.o.TrailingLogs, n.o.SnapshotBytes/2)
}

// Snapshot flushes the state and truncates the log immediately. It keeps no extra entries for
// lagging members.
func (n *Node) Snapshot(ctx context.Context) error { return n.snapshotKeepingLogFrom(ctx, 0) }

// snapshotKeepingLogFrom flushes the state and truncates the log. The argument keep is the first
// log index that must remain. If it is 0, only the usual trailing entries remain.
func (n *Node) snapshotKeepingLogFrom(ctx context.Context, keep uint64) error {
	rc := n.raft.ReloadableConfig()
	rc.TrailingLogs = n.trailingEntryCount()
	if err := n.raft.ReloadConfig(rc); err != nil {
		return fmt.Errorf("raftfsm: snapshot: %w", err)
	}
	// Make logStore stop the truncation at the index keep. Raft's TrailingLogs cannot do that: it
	// counts entries from the end of the log, which grows during the flush.
	n.logStore.KeepFrom(keep)
	defer n.logStore.KeepFrom(0)
	err := n.awaitFuture(ctx, func() raft.Future { return n.raft.Snapshot() })
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("raftfsm: snapshot: %w", err)
	}
	n.counters.snapshotsTaken.Add(1)
	return nil
}

// shrinkLog returns unused space in raft.db to the file system. That is needed after a long log,
// kept for an absent member, has been truncated. Up to twice SnapshotBytes may stay unused, because
// later appends will need that space.
func (n *Node) shrinkLog() error {
	_, bytes := n.logStore.Size()
	unused := n.logStore.FreeBytes()
	if unused <= 2*max(n.o.SnapshotBytes, bytes) {
		return nil
	}
	if free := n.o.freeDiskBytes(n.dir); free >= 0 && free < 4*bytes {
		return nil // shrinking copies the log, which could fill the disk
	}
	began := time.Now()
	shrunk, err := n.logStore.Shrink(n.ctx)
	if shrunk {
		n.log.Info("log file shrunk", "freed_bytes", unused, "took", time.Since(began))
	}
	return err
}
