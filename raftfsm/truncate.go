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
	// retainedDiskDivisor limits two kinds of retained data to an eighth of the free disk space
	// each. One is the old pages of the state file that an outgoing snapshot or backup keeps in
	// use, and the other is the log entries kept for lagging members. A smaller divisor helps
	// members on slow links; a larger one leaves more space for data.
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
			n.db.BoundStreams(n.maxPinnedStateBytes())
			if time.Since(shrinkFailed) < shrinkRetryInterval {
				break
			}
			if err := n.shrinkLog(); err != nil && n.ctx.Err() == nil {
				shrinkFailed = time.Now()
				n.log.Warn("log file was not shrunk", "error", err)
			}
		case <-n.logStore.appendSignal:
			// An append triggers a check between the ticker's intervals, to catch bursts of writes,
			// but at most once a second.
			if time.Since(last) < time.Second {
				continue
			}
		}
		if !n.isLogTooLong() && !n.laggingPeers.hasLaggingPeer() {
			continue
		}
		last = time.Now()
		keep := n.firstIndexNeededByPeers()
		if !n.isLogTooLong() || !n.isWorthTruncating(keep) {
			continue
		}
		if err := n.snapshotKeepingLogFrom(n.ctx, keep); err != nil && n.ctx.Err() == nil {
			n.log.Warn("log truncation failed", "error", err)
		}
	}
}

func (n *Node) isLogTooLong() bool {
	entries, bytes := n.logStore.size()
	return entries >= n.o.SnapshotEntries+n.o.TrailingLogs || bytes >= n.o.SnapshotBytes
}

// isWorthTruncating reports whether enough entries precede the index keep to justify a flush and a
// truncation. A keep of 0 means that no entries must be kept for other members.
func (n *Node) isWorthTruncating(keep uint64) bool {
	if keep == 0 {
		return true
	}
	entries, bytes := n.logStore.size()
	keptEntries, keptBytes := n.logStore.sizeFrom(keep)
	return entries > keptEntries+n.o.SnapshotEntries/2 || bytes > keptBytes+n.o.SnapshotBytes/2
}

// maxPinnedStateBytes returns how much disk space an outgoing snapshot or backup may keep in use,
// in old pages of the state file, before it is aborted.
func (n *Node) maxPinnedStateBytes() int64 {
	free := n.o.freeDiskBytes(n.dir)
	if free < 0 {
		return math.MaxInt64 // free space is unknown
	}
	return free / retainedDiskDivisor
}

// trailingEntryCount returns the number of entries to keep after a truncation: TrailingLogs, but no
// more than fit in half of SnapshotBytes.
func (n *Node) trailingEntryCount() uint64 {
	return n.logStore.trailingEntryCount(n.o.TrailingLogs, n.o.SnapshotBytes/2)
}

// Snapshot flushes the state and truncates the log immediately. It keeps no extra entries for
// lagging members.
func (n *Node) Snapshot(ctx context.Context) error { return n.snapshotKeepingLogFrom(ctx, 0) }

// snapshotKeepingLogFrom flushes the state and truncates the log, but keeps the entries from the
// index keep on. A keep of 0 keeps only the usual trailing entries.
func (n *Node) snapshotKeepingLogFrom(ctx context.Context, keep uint64) error {
	rc := n.raft.ReloadableConfig()
	rc.TrailingLogs = n.trailingEntryCount()
	if err := n.raft.ReloadConfig(rc); err != nil {
		return fmt.Errorf("raftfsm: snapshot: %w", err)
	}
	// Raft's TrailingLogs cannot protect a fixed index, because it counts from the end of the log,
	// which moves during the flush. So logStore limits the truncation itself.
	n.logStore.keepFromIndex.Store(keep)
	defer n.logStore.keepFromIndex.Store(0)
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

// shrinkLog returns unused space in raft.db to the file system, as after a long log that was kept
// for an absent member has been truncated. It ignores ordinary truncations, which free less than
// twice SnapshotBytes; later appends reuse that space.
func (n *Node) shrinkLog() error {
	_, bytes := n.logStore.size()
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
