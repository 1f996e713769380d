package raftfsm

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A member that lacks entries which the leader has truncated needs a copy of the whole state. To
// avoid that copy after a reboot, the other members postpone truncating the entries that the absent
// member needs. Exported names call this "holding" the log.
//
// Any member may be the leader when the absent member returns, so each member decides
// independently. Before truncating, a member polls the applied index of all peers and keeps the
// entries from the lowest index on. For an unreachable peer it uses the last known index, or else
// the start of the log. Nothing is persisted or agreed on, since a wrong decision costs only disk
// space or a snapshot.
//
// Entries are no longer kept for a peer when it has caught up or is removed, when the entries
// exceed maxRetainedLogBytesPerPeer, or when it has been absent for Options.HoldLog.

const (
	// minRetainedLogFactor sets how much log may be kept for an absent member even if the state is
	// tiny, as a multiple of SnapshotBytes. A larger value covers longer absences, although a
	// snapshot of a small state would be faster.
	minRetainedLogFactor = 4

	// logReplayCostFactor is how many times longer it is assumed to take to apply a byte of the log
	// than to install a byte of a snapshot. With a smaller value, more log is kept for an absent
	// member, and catching up may take longer than a snapshot.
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

func (t *laggingPeerTracker) listLogRetainedPerPeer() []LogHold {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.logRetainedPerPeer)
}

// firstIndexNeededByPeers polls the other members and returns the first log index that any of them
// still needs. It returns 0 if no entries must be kept for them.
func (n *Node) firstIndexNeededByPeers() (keep uint64) {
	n.pollPeerProgress()
	first := n.logStore.cachedFirstIndex()
	applied, _ := n.db.Applied()
	last := n.raft.LastIndex()
	cut := min(applied, last-min(last, n.trailingEntryCount()))
	var holds []LogHold
	for server, p := range n.laggingPeers.progressByPeer {
		// Keep the entry at the member's applied index too: Raft sends its term with the next
		// entry.
		from := max(p.appliedIndex, first, 1)
		hold := LogHold{LimitBytes: n.maxRetainedLogBytesPerPeer(p.absentSince.IsZero())}
		hold.Member, _ = splitServerID(server)
		_, hold.Bytes = n.logStore.sizeFrom(from)
		reasonNotToRetain := n.reasonNotToRetainLog(p, hold, first)
		// Include members that seem far enough ahead to survive the truncation. The log grows
		// during the flush, so the truncation may reach further than expected.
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
		// Keep the entries for a member that responds, even if it also lacks entries that are
		// already truncated. That member is receiving a snapshot, and would otherwise need a second
		// snapshot afterwards.
		return ""
	case time.Since(p.absentSince) >= n.o.HoldLog:
		return "time limit"
	case p.appliedIndex+1 < first:
		return "already truncated"
	}
	return ""
}

// maxRetainedLogBytesPerPeer returns how many bytes of log may be kept for one lagging member. For
// an absent member, that is as much log as it could apply in the time that a snapshot install
// takes. A member that responds may already be receiving a snapshot, so its limit is at least the
// size of the state.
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
			p = &peerProgress{appliedIndex: n.logStore.cachedFirstIndex()}
		}
		peers[s.ID] = p
		wg.Go(func() {
			h, err := n.o.Peers.Heartbeat(ctx, string(s.Address))
			id, uuid := splitServerID(s.ID)
			responded := err == nil && h.ID == id && (h.UUID == "" || h.UUID == uuid)
			if responded {
				p.appliedIndex = h.AppliedIndex
			}
			short := h.FreeDiskBytes >= 0 && h.FreeDiskBytes < h.MinFreeDisk || n.memberHealth.isReplicationSuspended(s.ID)
			// Treat a member as absent if it needs a snapshot that its version cannot read, because
			// it cannot catch up.
			stuck := p.appliedIndex+1 < n.logStore.cachedFirstIndex() && !n.canInstallOurSnapshots(h.Formats)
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
