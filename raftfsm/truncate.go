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
	// each: state pages pinned by an outgoing snapshot or backup, and log entries held for other
	// members. A smaller divisor helps members on slow links; a larger one leaves more space for
	// data.
	retainedDiskDivisor = 8

	// shrinkRetry is the pause after a failed attempt to shrink the log file.
	shrinkRetry = 10 * time.Minute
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
			n.db.BoundStreams(n.maxLogBytesDuringSnapshot())
			if time.Since(shrinkFailed) < shrinkRetry {
				break
			}
			if err := n.shrinkLog(); err != nil && n.ctx.Err() == nil {
				shrinkFailed = time.Now()
				n.log.Warn("log file was not shrunk", "error", err)
			}
		case <-n.logStore.appendSignal:
			// Between ticks, check at most once a second, to catch bursts of writes.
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

// isWorthTruncating reports whether enough entries precede keep to justify a flush. A keep of 0
// means that no entries are held.
func (n *Node) isWorthTruncating(keep uint64) bool {
	if keep == 0 {
		return true
	}
	entries, bytes := n.logStore.size()
	keptEntries, keptBytes := n.logStore.sizeFrom(keep)
	return entries > keptEntries+n.o.SnapshotEntries/2 || bytes > keptBytes+n.o.SnapshotBytes/2
}

func (n *Node) maxLogBytesDuringSnapshot() int64 {
	free := n.o.freeDiskBytes(n.dir)
	if free < 0 {
		return math.MaxInt64 // free space is unknown
	}
	return free / retainedDiskDivisor
}

// trailingEntries returns the number of entries to keep after a truncation: TrailingLogs, limited
// to half of SnapshotBytes.
func (n *Node) trailingEntries() uint64 {
	return n.logStore.trailingEntries(n.o.TrailingLogs, n.o.SnapshotBytes/2)
}

// Snapshot flushes the state and truncates the log immediately. It holds no entries for lagging
// members.
func (n *Node) Snapshot(ctx context.Context) error { return n.snapshotKeepingLogFrom(ctx, 0) }

// snapshotKeepingLogFrom is Snapshot, but keeps the entries from keep on, unless that is 0.
func (n *Node) snapshotKeepingLogFrom(ctx context.Context, keep uint64) error {
	rc := n.raft.ReloadableConfig()
	rc.TrailingLogs = n.trailingEntries()
	if err := n.raft.ReloadConfig(rc); err != nil {
		return fmt.Errorf("raftfsm: snapshot: %w", err)
	}
	// TrailingLogs cannot express keep: it counts from the end, which moves during the flush.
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

// shrinkLog returns the space of a formerly held log to the file system. It ignores ordinary
// truncations, which free less than twice SnapshotBytes that later appends reuse.
func (n *Node) shrinkLog() error {
	_, bytes := n.logStore.size()
	unused := n.logStore.FreeBytes()
	if unused <= 2*max(n.o.SnapshotBytes, bytes) {
		return nil
	}
	if free := n.o.freeDiskBytes(n.dir); free >= 0 && free < 4*bytes {
		return nil // the copy could fill the disk
	}
	began := time.Now()
	shrunk, err := n.logStore.Shrink(n.ctx)
	if shrunk {
		n.log.Info("log file shrunk", "freed_bytes", unused, "took", time.Since(began))
	}
	return err
}
