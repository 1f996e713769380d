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
// exceed maxLogBytesForPeer, or when it has been absent for Options.HoldLog.

const (
	// minRetainedLogFactor times SnapshotBytes of the log may be kept for an absent member, however
	// small the state is. A larger value covers longer absences from a cluster with little data,
	// where a snapshot would be faster.
	minRetainedLogFactor = 4

	// logReplayCostFactor is the assumed cost of applying one byte of the log, relative to
	// installing one byte of a snapshot. A smaller value covers longer absences, at the risk that
	// catching up takes longer than a snapshot.
	logReplayCostFactor = 4

	// maxRetainedLogBytes limits the log that is kept for an absent member. It bounds the startup
	// time, because a member reads its whole log when it starts.
	maxRetainedLogBytes = 4 << 30
)

// LogHold describes log entries that a member keeps because another one lacks them.
type LogHold struct {
	Member     string // ID of the member that lacks the entries
	Bytes      int64
	LimitBytes int64 // above this size the entries are deleted, and the member needs a snapshot
}

// laggingPeerTracker tracks the applied index of the other members, and the log entries that are
// kept for lagging members.
type laggingPeerTracker struct {
	// progress of each other member; only the goroutine of truncateLoop uses it
	progressByPeer map[raft.ServerID]*peerProgress

	mu               sync.Mutex // guards retainedForPeers
	retainedForPeers []LogHold  // log entries kept for each lagging member, sorted by member ID
}

type peerProgress struct {
	appliedIndex  uint64    // last reported applied index; initially the first index of the local log
	absentSince   time.Time // zero while the member responds and can accept entries
	isLagging     bool      // the member is absent, or lacks entries that a truncation would remove
	isLogRetained bool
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

func (t *laggingPeerTracker) listRetained() []LogHold {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.retainedForPeers)
}

// firstIndexNeededByPeers polls the other members and returns the first index that must stay in the
// log for them, or 0 if no member needs entries to be kept.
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
		hold := LogHold{LimitBytes: n.maxLogBytesForPeer(p.absentSince.IsZero())}
		hold.Member, _ = splitServerID(server)
		_, hold.Bytes = n.logStore.sizeFrom(from)
		reasonNotToRetain := n.reasonNotToRetainLog(p, hold, first)
		// Also consider members that are past the expected truncation point, because the flush may
		// move that point to a later index.
		if reasonNotToRetain == "" && (keep == 0 || from < keep) {
			keep = from
		}
		p.isLagging = p.appliedIndex < cut || !p.absentSince.IsZero()
		held := reasonNotToRetain == "" && from < cut
		switch {
		case held && !p.isLogRetained && !p.absentSince.IsZero():
			n.log.Info("holding the log for an absent member", "id", hold.Member, "limit_bytes", hold.LimitBytes)
		case p.isLogRetained && reasonNotToRetain != "":
			n.log.Warn("log is no longer held, the member will need a snapshot", "id", hold.Member, "reason", reasonNotToRetain, "bytes", hold.Bytes, "limit_bytes", hold.LimitBytes)
		}
		if p.isLogRetained = held; held {
			holds = append(holds, hold)
		}
	}
	slices.SortFunc(holds, func(a, b LogHold) int { return strings.Compare(a.Member, b.Member) })
	n.laggingPeers.mu.Lock()
	defer n.laggingPeers.mu.Unlock()
	n.laggingPeers.retainedForPeers = holds
	return keep
}

// reasonNotToRetainLog returns the reason for not keeping the log entries that a member lacks, or
// "" if they should be kept.
func (n *Node) reasonNotToRetainLog(p *peerProgress, hold LogHold, first uint64) string {
	switch {
	case hold.Bytes > hold.LimitBytes:
		return "size limit"
	case p.absentSince.IsZero():
		// Keep the entries even if the member also lacks earlier, truncated entries. It is then
		// receiving a snapshot, and would otherwise need another snapshot afterwards.
		return ""
	case time.Since(p.absentSince) >= n.o.HoldLog:
		return "time limit"
	case p.appliedIndex+1 < first:
		return "already truncated"
	}
	return ""
}

// maxLogBytesForPeer returns the maximum number of log bytes to keep for a member. The limit for an
// absent member is as much log as it can apply in the time of a snapshot install. A present member
// may already be receiving a snapshot, so its limit is at least the size of the state.
func (n *Node) maxLogBytesForPeer(present bool) int64 {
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
// does not use pollMembers, whose results also feed the status and the log clock.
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
			// A member that needs a snapshot but is too old to read it makes no progress, so treat
			// it as absent.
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
