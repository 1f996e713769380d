package raftfsm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// Raft assumes that a member never loses data, so that index and term identify an entry. If a
// member restarts from an old copy of its directory, two members can commit different entries at
// one index, and Raft would silently overwrite one of them. Members detect this in three ways:
//
//  1. Every handshake and health check carries the fingerprint (index, term and checksum) of the
//     sender's last committed entry. The receiver compares it with its own entry at that index.
//  2. Members that lost data can reuse a term, so Raft may mistake different entries for the
//     same entry. The handshake therefore also covers uncommitted entries, which are compared
//     where their terms are equal.
//  3. Entries that were truncated from the log are checked when a snapshot arrives: the snapshot
//     must contain every batch of the local state (storage.DB.CoveredBy).
//
// Diverged members exchange no Raft messages. A quorum of matching members continues, and the other
// members stop; see member_eviction.go.

// EntryMark is the fingerprint of a log entry: it distinguishes the entry from a different one at
// the same index. The zero value stands for an unknown entry.
type EntryMark struct {
	Index, Term uint64
	Sum         uint32 // CRC-32C of the data
}

// String formats the fingerprint as it appears in the HTTP headers that open a Raft connection.
func (m EntryMark) String() string { return transport.Fingerprint(m).String() }

// fingerprintAt returns the index, term and checksum of the log entry at the given index. If that
// entry is not applied yet, it describes the last applied entry instead. The result is zero if the
// entry is unavailable.
func (n *Node) fingerprintAt(index uint64) EntryMark {
	if list := n.logStore.Fingerprints(func() uint64 { return min(index, appliedIndex(n.db)) }, 1); list != nil {
		return EntryMark(list[0])
	}
	return EntryMark{}
}

// unappliedEntryFingerprints returns the fingerprints of up to transport.MaxTail entries after the
// last applied entry.
func (n *Node) unappliedEntryFingerprints() []transport.Fingerprint {
	return n.logStore.Fingerprints(func() uint64 { return appliedIndex(n.db) + 1 }, transport.MaxTail)
}

// checkPeerDiverged reports whether a peer's log is known to have diverged from the local log. The
// argument theirs describes an entry that the peer has committed. If the local entry at that index
// has another term or checksum, the peer is marked as diverged, and stays marked for later calls.
func (n *Node) checkPeerDiverged(server raft.ServerID, theirs EntryMark) bool {
	ours := n.fingerprintAt(theirs.Index)
	if theirs.Index > 0 && ours.Index == theirs.Index && ours != theirs {
		id := roster.MemberID(server)
		n.markDiverged(server, fmt.Sprintf("%s and %s hold different log entries at %d, both committed (terms %d and %d): one of them came back with an old copy of its directory; "+
			"the member that stops still has the lost writes; see \"dmt salvage\"",
			id, n.id, ours.Index, theirs.Term, ours.Term))
	}
	return n.divergedPeers.has(server)
}

// checkLogTailDiverged compares the fingerprints of a peer's uncommitted entries with
// the local log, and reports whether the two logs are known to have diverged. Entries with
// different terms are normal, and Raft resolves them. Different entries of the same term mean that
// two leaders have used that term.
func (n *Node) checkLogTailDiverged(server raft.ServerID, tail []transport.Fingerprint) bool {
	for _, theirs := range tail {
		local := n.logStore.Fingerprints(func() uint64 { return theirs.Index }, 1)
		if local == nil {
			break
		}
		if ours := local[0]; ours.Term == theirs.Term && ours != theirs {
			id := roster.MemberID(server)
			n.markDiverged(server, fmt.Sprintf("%s and %s hold different log entries at %d, of one term (%d): one of them came back with an old copy of its directory; "+
				"the member that stops still has the lost writes; see \"dmt salvage\"", id, n.id, ours.Index, ours.Term))
			break
		}
	}
	return n.divergedPeers.has(server)
}

// markDiverged records that a peer has diverged and closes the Raft connections to it.
func (n *Node) markDiverged(server raft.ServerID, text string) {
	if n.divergedPeers.add(server, text) {
		n.log.Error("members differ", "text", text)
	}
	if n.streamLayer != nil {
		n.streamLayer.Disconnect(server)
	}
}

// checkPeerAheadOfLeader reports whether a peer has applied more entries than this leader has in
// its log. Such a peer is marked as diverged. Before that, the leader confirms that it still leads,
// because it is normal for a deposed leader to lack entries.
func (n *Node) checkPeerAheadOfLeader(ctx context.Context, server raft.ServerID, applied uint64) bool {
	term, last := n.raft.CurrentTerm(), n.raft.LastIndex()
	if applied <= last {
		return false
	}
	if r, err := n.ReadIndex(ctx); err != nil || r.Term != term {
		return false
	}
	id := roster.MemberID(server)
	n.markDiverged(server, fmt.Sprintf("%s has applied entry %d, but the log of the leader %s ends at %d", id, applied, n.id, last))
	return true
}

// onLeaderSnapshotLacksBatches marks the leader as diverged because its snapshot lacks batches that
// the local state has.
func (n *Node) onLeaderSnapshotLacksBatches(err error) {
	_, leader := n.raft.LeaderWithID()
	id := roster.MemberID(leader)
	n.markDiverged(leader, fmt.Sprintf("the snapshot of the leader %s lacks batches that %s has (%v)", id, n.id, err))
}

// rejectCommittedOverwrite marks the leader as diverged because it tried to overwrite
// committed entries from index lo on. The returned error prevents their deletion.
func (n *Node) rejectCommittedOverwrite(lo uint64) error {
	_, leader := n.raft.LeaderWithID()
	id := roster.MemberID(leader)
	err := fmt.Errorf("%w: the leader %s has different entries from index %d on", ErrForgotten, id, lo)
	n.markDiverged(leader, fmt.Sprintf("%s has entries from index %d on that the leader %s has lost", n.id, lo, id))
	return err
}

// divergedPeers holds the members whose logs conflict with the local log, each with its alarm text.
type divergedPeers struct {
	mu                sync.Mutex // guards alarmTextByMember
	alarmTextByMember map[raft.ServerID]string
}

// add records a diverged member and reports whether it is new.
func (d *divergedPeers) add(server raft.ServerID, text string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.alarmTextByMember[server] != "" {
		return false
	}
	if d.alarmTextByMember == nil {
		d.alarmTextByMember = make(map[raft.ServerID]string)
	}
	d.alarmTextByMember[server] = text
	return true
}

func (d *divergedPeers) has(server raft.ServerID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.alarmTextByMember[server] != ""
}

// alarmTexts forgets the diverged members that are not in servers, and returns the sorted alarm
// texts of the remaining members.
func (d *divergedPeers) alarmTexts(servers []raft.Server) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.alarmTextByMember, func(id raft.ServerID, _ string) bool {
		return !slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id })
	})
	return slices.Sorted(maps.Values(d.alarmTextByMember))
}
