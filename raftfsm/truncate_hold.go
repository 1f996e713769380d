package raftfsm

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A member that lacks entries which the leader has truncated needs a copy of the whole
// state. To spare it that after a reboot, the others hold their logs for it.
//
// Any member may lead when the absent one returns, so each decides by itself: before it
// truncates, it asks all others for their applied index, and keeps the entries from the
// lowest one on. For a member that does not answer it uses the last answer, or the start of
// the log if it has none. Nothing is persisted or agreed on, since a wrong decision costs
// only disk space or a snapshot.
//
// A hold ends when the member has caught up or is removed, when its entries exceed
// holdLimit, or when it has been absent for Options.HoldLog.

const (
	// holdFloor times SnapshotBytes may be held however small the state is. A larger value
	// covers longer absences from a young cluster, where a snapshot would be faster.
	holdFloor = 4

	// replayCost bounds how many bytes of a snapshot are installed in the time in which one
	// byte of the log is applied. A smaller value covers longer absences, at the risk that
	// catching up takes longer than a snapshot.
	replayCost = 4

	// maxHeldBytes bounds the startup of a member, which reads its whole log.
	maxHeldBytes = 4 << 30
)

// LogHold describes log entries that a member keeps because another one lacks them.
type LogHold struct {
	Member     string // ID of the member that lacks them
	Bytes      int64
	LimitBytes int64 // beyond this they are deleted, and the member needs a snapshot
}

// logHolder remembers how far the other members are.
type logHolder struct {
	peers map[raft.ServerID]*peerProgress // owned by the truncate loop

	mu    sync.Mutex // guards holds
	holds []LogHold  // sorted by member
}

type peerProgress struct {
	applied     uint64    // by its last answer; before that, the start of the local log
	absentSince time.Time // zero while it answers and can take entries
	behind      bool      // it lacks entries that a truncation removes, or has removed
	held        bool
}

// watching reports whether a member was behind at the last review.
func (h *logHolder) watching() bool {
	for _, p := range h.peers {
		if p.behind {
			return true
		}
	}
	return false
}

func (h *logHolder) list() []LogHold {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.holds)
}

// reviewHolds asks the other members how far they are, and returns the first index that
// must stay in the log for them, or 0 if there is none.
func (n *Node) reviewHolds() (keep uint64) {
	n.pollProgress()
	first := n.logs.firstMeasured()
	applied, _ := n.db.Applied()
	last := n.raft.LastIndex()
	cut := min(applied, last-min(last, n.trailing()))
	var holds []LogHold
	for server, p := range n.holder.peers {
		// The entry at its applied index stays too: Raft sends its term with the next one.
		from := max(p.applied, first, 1)
		hold := LogHold{LimitBytes: n.holdLimit(p.absentSince.IsZero())}
		hold.Member, _ = splitServerID(server)
		_, hold.Bytes = n.logs.sizeFrom(from)
		refusal := n.whyNotHeld(p, hold, first)
		// This includes members beyond cut, because the flush may end at a later index.
		if refusal == "" && (keep == 0 || from < keep) {
			keep = from
		}
		p.behind = p.applied < cut || !p.absentSince.IsZero()
		held := refusal == "" && from < cut
		switch {
		case held && !p.held && !p.absentSince.IsZero():
			n.log.Info("holding the log for an absent member", "id", hold.Member, "limit_bytes", hold.LimitBytes)
		case p.held && refusal != "":
			n.log.Warn("log is no longer held, the member will need a snapshot", "id", hold.Member, "reason", refusal, "bytes", hold.Bytes, "limit_bytes", hold.LimitBytes)
		}
		if p.held = held; held {
			holds = append(holds, hold)
		}
	}
	slices.SortFunc(holds, func(a, b LogHold) int { return strings.Compare(a.Member, b.Member) })
	n.holder.mu.Lock()
	defer n.holder.mu.Unlock()
	n.holder.holds = holds
	return keep
}

// whyNotHeld returns the reason for not holding the log for a member, or "".
func (n *Node) whyNotHeld(p *peerProgress, hold LogHold, first uint64) string {
	switch {
	case hold.Bytes > hold.LimitBytes:
		return "size limit"
	case p.absentSince.IsZero():
		// Even if it lacks earlier entries: it is receiving a snapshot, and would need
		// another one after that, and so on.
		return ""
	case time.Since(p.absentSince) >= n.o.HoldLog:
		return "time limit"
	case p.applied+1 < first:
		return "already truncated"
	}
	return ""
}

// holdLimit returns the most log bytes to keep for a member. An absent member gets as much
// as it can apply in the time of a snapshot. A present one may be receiving a snapshot already,
// and gets as much log as the state is large.
func (n *Node) holdLimit(present bool) int64 {
	state := n.db.SizeBytes()
	limit := min(holdFloor*n.o.SnapshotBytes+state/replayCost, maxHeldBytes)
	if present {
		limit = max(limit, n.o.SnapshotBytes+state)
	}
	if free := n.o.freeDisk(n.dir); free >= 0 {
		// A held log must never be the reason for which this member is short of disk.
		limit = min(limit, max(0, free-max(0, n.o.MinFreeDisk))/heldShare)
	}
	return limit
}

// pollProgress updates holder.peers. It does not use askMembers, whose results stand for the
// view of a leader in the status and in the log clock.
func (n *Node) pollProgress() {
	peers := make(map[raft.ServerID]*peerProgress)
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, s := range n.servers() {
		if s.ID == n.server || n.o.Peers == nil {
			continue
		}
		p := n.holder.peers[s.ID]
		if p == nil {
			p = &peerProgress{applied: n.logs.firstMeasured()}
		}
		peers[s.ID] = p
		wg.Go(func() {
			h, err := n.o.Peers.Heartbeat(ctx, string(s.Address))
			id, uuid := splitServerID(s.ID)
			answered := err == nil && h.ID == id && (h.UUID == "" || h.UUID == uuid)
			if answered {
				p.applied = h.AppliedIndex
			}
			short := h.FreeDiskBytes >= 0 && h.FreeDiskBytes < h.MinFreeDisk || n.members.isAside(s.ID)
			// No snapshot is on its way to a member that cannot read one.
			stuck := p.applied+1 < n.logs.firstMeasured() && !n.readsSnapshots(h.Formats)
			switch {
			case answered && !short && !stuck:
				p.absentSince = time.Time{}
			case p.absentSince.IsZero():
				p.absentSince = time.Now()
			}
		})
	}
	wg.Wait()
	n.holder.peers = peers
}
