package raftfsm

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// A member needs a full snapshot if the leader has truncated entries that the member lacks. To
// spare a rebooting member that snapshot, the other members keep the entries that it needs.
// Exported names call this "holding" the log.
//
// Each member decides on its own, because any of them may be the leader when the absent member
// returns. Before truncating, a member polls the applied indexes of its peers, and keeps the
// entries from the lowest one on. For an unreachable peer it uses the last known index, or else the
// start of the log. The decision is not stored or replicated, since a wrong one costs only disk
// space or a snapshot.
//
// A member stops keeping entries for a peer in these cases:
//
//  - The peer has caught up or was removed.
//  - The entries exceed maxRetainedLogBytesPerPeer.
//  - The peer has been absent for Options.HoldLog.

const (
	// minRetainedLogFactor times SnapshotBytes of log may be kept for an absent member, however
	// small the state is. A larger value covers longer absences, although a snapshot of a small
	// state would be faster.
	minRetainedLogFactor = 4

	// logReplayCostFactor estimates how much slower it is to apply log entries than to install a
	// snapshot of the same size. With a smaller value, more log is kept for an absent member, and
	// catching up may take longer than a snapshot.
	logReplayCostFactor = 4

	// maxRetainedLogBytes limits the log that is kept for an absent member. It bounds the startup
	// time, because a member reads its whole log when it starts.
	maxRetainedLogBytes = 4 << 30
)

// LogHold describes log entries that a member keeps because another one lacks them.
type LogHold struct {
	Member string // ID of the member that lacks the entries
	Bytes  int64
	// if the kept entries exceed this size, they are deleted and the lagging member needs a
	// snapshot
	LimitBytes int64
}

// laggingPeerTracker tracks the applied index of the other members, and the log entries that are
// kept for lagging members.
type laggingPeerTracker struct {
	// progress of each other member; only the goroutine of truncateLoop uses it
	progressByPeer map[raft.ServerID]*peerProgress

	mu                 sync.Mutex // guards logRetainedPerPeer
	logRetainedPerPeer []LogHold  // log entries kept for each lagging member, sorted by member ID
}

type peerProgress struct {
	// applied index that the peer last reported; until it reports, the first index of the local log
	appliedIndex            uint64
	absentSince             time.Time // zero while the member responds and can accept entries
	isLagging               bool      // the peer is absent, or still needs entries that the next truncation would remove
	isDelayingLogTruncation bool
}

// hasLaggingPeer reports whether a member was lagging at the last call to firstIndexNeededByPeers.
func (t *laggingPeerTracker) hasLaggingPeer() bool {
	for _, p := range t.progressByPeer {
		if p.isLagging {
			return true
		}
	}
	return false
}

func (t *laggingPeerTracker) listLogHolds() []LogHold {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.logRetainedPerPeer)
}

// firstIndexNeededByPeers polls the other members and returns the first log index that any of them
// still needs. It returns 0 if no entries must be kept for them.
func (n *Node) firstIndexNeededByPeers() (keep uint64) {
	n.pollPeerProgress()
	first := n.logStore.CachedFirstIndex()
	applied, _ := n.db.Applied()
	last := n.raft.LastIndex()
	cut := min(applied, last-min(last, n.trailingEntryCount()))
	var holds []LogHold
	for server, p := range n.laggingPeers.progressByPeer {
		// Keep the entry at the member's applied index too: Raft sends its term with the next
		// entry.
		from := max(p.appliedIndex, first, 1)
		hold := LogHold{LimitBytes: n.maxRetainedLogBytesPerPeer(p.absentSince.IsZero())}
		hold.Member = roster.MemberID(server)
		_, hold.Bytes = n.logStore.SizeFrom(from)
		reasonNotToRetain := n.reasonNotToRetainLog(p, hold, first)
		// Protect the entries of every member, even of a member that is nearly up to date. The log
		// grows during the flush, so the truncation may reach further than expected.
		if reasonNotToRetain == "" && (keep == 0 || from < keep) {
			keep = from
		}
		p.isLagging = p.appliedIndex < cut || !p.absentSince.IsZero()
		held := reasonNotToRetain == "" && from < cut
		switch {
		case held && !p.isDelayingLogTruncation && !p.absentSince.IsZero():
			n.log.Info("holding the log for an absent member", "id", hold.Member, "limit_bytes", hold.LimitBytes)
		case p.isDelayingLogTruncation && reasonNotToRetain != "":
			n.log.Warn("log is no longer held, the member will need a snapshot", "id", hold.Member, "reason", reasonNotToRetain, "bytes", hold.Bytes, "limit_bytes", hold.LimitBytes)
		}
		if p.isDelayingLogTruncation = held; held {
			holds = append(holds, hold)
		}
	}
	slices.SortFunc(holds, func(a, b LogHold) int { return strings.Compare(a.Member, b.Member) })
	n.laggingPeers.mu.Lock()
	defer n.laggingPeers.mu.Unlock()
	n.laggingPeers.logRetainedPerPeer = holds
	return keep
}

// reasonNotToRetainLog returns the reason for not keeping the log entries that a member lacks, or
// "" if they should be kept.
func (n *Node) reasonNotToRetainLog(p *peerProgress, hold LogHold, first uint64) string {
	switch {
	case hold.Bytes > hold.LimitBytes:
		return "size limit"
	case p.absentSince.IsZero():
		// The member responds, so keep the entries. This holds even if it is receiving a snapshot,
		// because it would otherwise need a second snapshot afterwards.
		return ""
	case time.Since(p.absentSince) >= n.o.HoldLog:
		return "time limit"
	case p.appliedIndex+1 < first:
		return "already truncated"
	}
	return ""
}

// maxRetainedLogBytesPerPeer returns how many bytes of log may be kept for one lagging member. The
// limit is roughly the size at which a snapshot becomes faster than applying the log. If the member
// responds (present is true), the limit is at least the size of the state, because a snapshot may
// already be under way.
func (n *Node) maxRetainedLogBytesPerPeer(present bool) int64 {
	state := n.db.SizeBytes()
	limit := min(minRetainedLogFactor*n.o.SnapshotBytes+state/logReplayCostFactor, maxRetainedLogBytes)
	if present {
		limit = max(limit, n.o.SnapshotBytes+state)
	}
	if free := n.o.freeDiskBytes(n.dir); free >= 0 {
		// The kept entries must never push this member's free disk space below MinFreeDisk.
		limit = min(limit, max(0, free-max(0, n.o.MinFreeDisk))/retainedDiskDivisor)
	}
	return limit
}

// pollPeerProgress requests the applied index of all other members and updates laggingPeers. It
// sends its own requests, because calling pollMembers would also change the status and the log
// clock.
func (n *Node) pollPeerProgress() {
	peers := make(map[raft.ServerID]*peerProgress)
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, s := range n.currentServers() {
		if s.ID == n.localID || n.o.Peers == nil {
			continue
		}
		p := n.laggingPeers.progressByPeer[s.ID]
		if p == nil {
			p = &peerProgress{appliedIndex: n.logStore.CachedFirstIndex()}
		}
		peers[s.ID] = p
		wg.Go(func() {
			h, err := n.o.Peers.Heartbeat(ctx, string(s.Address))
			id, uuid := roster.Split(s.ID)
			responded := err == nil && h.ID == id && (h.UUID == "" || h.UUID == uuid)
			if responded {
				p.appliedIndex = h.AppliedIndex
			}
			short := h.FreeDiskBytes >= 0 && h.FreeDiskBytes < h.MinFreeDisk || n.memberHealth.isReplicationSuspended(s.ID)
			// A member cannot catch up if it needs a snapshot and is too old to read one. Treat it
			// as absent.
			stuck := p.appliedIndex+1 < n.logStore.CachedFirstIndex() && !n.canInstallOurSnapshots(h.Formats)
			switch {
			case responded && !short && !stuck:
				p.absentSince = time.Time{}
			case p.absentSince.IsZero():
				p.absentSince = time.Now()
			}
		})
	}
	wg.Wait()
	n.laggingPeers.progressByPeer = peers
}
