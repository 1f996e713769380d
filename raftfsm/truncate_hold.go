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
// avoid that after a reboot, the other members hold (retain) their logs for it.
//
// Any member may be the leader when the absent member returns, so each decides independently.
// Before truncating, it polls the applied index of all peers and keeps the entries from the lowest
// index on. For an unreachable peer it uses the last known index, or else the start of the log.
// Nothing is persisted or agreed on, since a wrong decision costs only disk space or a snapshot.
//
// A hold ends when the member has caught up or is removed, when its entries exceed maxLogBytesForPeer, or
// when it has been absent for Options.HoldLog.

const (
	// holdFloor times SnapshotBytes may be held however small the state is. A larger value
	// covers longer absences from a young cluster, where a snapshot would be faster.
	holdFloor = 4

	// replayCost is the assumed cost of applying one byte of the log, relative to installing one
	// byte of a snapshot. A smaller value covers longer absences, at the risk that catching up
	// takes longer than a snapshot.
	replayCost = 4

	// maxHeldBytes limits the log held for an absent member. It bounds the startup time, because a
	// member reads its whole log.
	maxHeldBytes = 4 << 30
)

// LogHold describes log entries that a member keeps because another one lacks them.
type LogHold struct {
	Member     string // ID of the member that lacks them
	Bytes      int64
	LimitBytes int64 // above this size the entries are deleted, and the member needs a snapshot
}

// laggingPeerTracker tracks the progress of the other members and the entries held for them.
type laggingPeerTracker struct {
	peers map[raft.ServerID]*peerProgress // owned by the truncate loop

	mu               sync.Mutex // guards holds
	retainedForPeers []LogHold  // sorted by member
}

type peerProgress struct {
	appliedIndex uint64    // last reported applied index; initially the first index of the local log
	absentSince  time.Time // zero while the member responds and can accept entries
	lagging      bool      // the member is absent, or lacks entries that a truncation would remove
	logRetained  bool
}

// hasLaggingPeer reports whether a member was lagging at the last call to firstIndexNeededByPeers.
func (h *laggingPeerTracker) hasLaggingPeer() bool {
	for _, p := range h.peers {
		if p.lagging {
			return true
		}
	}
	return false
}

func (h *laggingPeerTracker) list() []LogHold {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.retainedForPeers)
}

// firstIndexNeededByPeers polls the other members and returns the first index that must stay in the log for
// them, or 0 if no entries are held.
func (n *Node) firstIndexNeededByPeers() (keep uint64) {
	n.pollPeerProgress()
	first := n.logStore.cachedFirstIndex()
	applied, _ := n.db.Applied()
	last := n.raft.LastIndex()
	cut := min(applied, last-min(last, n.trailingEntries()))
	var holds []LogHold
	for server, p := range n.laggingPeers.peers {
		// Keep the entry at the member's applied index too: Raft sends its term with the next
		// entry.
		from := max(p.appliedIndex, first, 1)
		hold := LogHold{LimitBytes: n.maxLogBytesForPeer(p.absentSince.IsZero())}
		hold.Member, _ = splitServerID(server)
		_, hold.Bytes = n.logStore.sizeFrom(from)
		refusal := n.reasonNotToRetainLog(p, hold, first)
		// This includes members that are past the truncation point, because the flush may end at a
		// later index.
		if refusal == "" && (keep == 0 || from < keep) {
			keep = from
		}
		p.lagging = p.appliedIndex < cut || !p.absentSince.IsZero()
		held := refusal == "" && from < cut
		switch {
		case held && !p.logRetained && !p.absentSince.IsZero():
			n.log.Info("holding the log for an absent member", "id", hold.Member, "limit_bytes", hold.LimitBytes)
		case p.logRetained && refusal != "":
			n.log.Warn("log is no longer held, the member will need a snapshot", "id", hold.Member, "reason", refusal, "bytes", hold.Bytes, "limit_bytes", hold.LimitBytes)
		}
		if p.logRetained = held; held {
			holds = append(holds, hold)
		}
	}
	slices.SortFunc(holds, func(a, b LogHold) int { return strings.Compare(a.Member, b.Member) })
	n.laggingPeers.mu.Lock()
	defer n.laggingPeers.mu.Unlock()
	n.laggingPeers.retainedForPeers = holds
	return keep
}

// reasonNotToRetainLog returns the reason for not holding the log for a member, or "".
func (n *Node) reasonNotToRetainLog(p *peerProgress, hold LogHold, first uint64) string {
	switch {
	case hold.Bytes > hold.LimitBytes:
		return "size limit"
	case p.absentSince.IsZero():
		// Hold the log even if the member lacks earlier entries. It is then receiving a snapshot,
		// and would otherwise need another one afterwards.
		return ""
	case time.Since(p.absentSince) >= n.o.HoldLog:
		return "time limit"
	case p.appliedIndex+1 < first:
		return "already truncated"
	}
	return ""
}

// maxLogBytesForPeer returns the maximum number of log bytes to keep for a member. An absent member gets as
// much as it can apply in the time of a snapshot install. A present member may already be receiving
// a snapshot, so its limit is at least the size of the state.
func (n *Node) maxLogBytesForPeer(present bool) int64 {
	state := n.db.SizeBytes()
	limit := min(holdFloor*n.o.SnapshotBytes+state/replayCost, maxHeldBytes)
	if present {
		limit = max(limit, n.o.SnapshotBytes+state)
	}
	if free := n.o.freeDiskBytes(n.dir); free >= 0 {
		// A held log must never use up this member's disk reserve.
		limit = min(limit, max(0, free-max(0, n.o.MinFreeDisk))/retainedDiskDivisor)
	}
	return limit
}

// pollPeerProgress updates holder.peers. It does not use pollMembers, whose results feed the status and
// the log clock.
func (n *Node) pollPeerProgress() {
	peers := make(map[raft.ServerID]*peerProgress)
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, s := range n.servers() {
		if s.ID == n.localID || n.o.Peers == nil {
			continue
		}
		p := n.laggingPeers.peers[s.ID]
		if p == nil {
			p = &peerProgress{appliedIndex: n.logStore.cachedFirstIndex()}
		}
		peers[s.ID] = p
		wg.Go(func() {
			h, err := n.o.Peers.Heartbeat(ctx, string(s.Address))
			id, uuid := splitServerID(s.ID)
			answered := err == nil && h.ID == id && (h.UUID == "" || h.UUID == uuid)
			if answered {
				p.appliedIndex = h.AppliedIndex
			}
			short := h.FreeDiskBytes >= 0 && h.FreeDiskBytes < h.MinFreeDisk || n.members.isReplicationSuspended(s.ID)
			// A member that cannot read snapshots is not receiving one, so treat it as absent.
			stuck := p.appliedIndex+1 < n.logStore.cachedFirstIndex() && !n.canInstallOurSnapshots(h.Formats)
			switch {
			case answered && !short && !stuck:
				p.absentSince = time.Time{}
			case p.absentSince.IsZero():
				p.absentSince = time.Now()
			}
		})
	}
	wg.Wait()
	n.laggingPeers.peers = peers
}
