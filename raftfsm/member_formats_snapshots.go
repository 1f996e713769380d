package raftfsm

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftshim"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// During an upgrade, an old member may be unable to read a new leader's snapshot. The snapshot is
// the leader's state file, which was converted to the new file layout at startup. The old member
// would download and reject it again and again. Invariants:
//
//  - Until snapshotFormat is enabled, a snapshot is sent only to a member that has just
//    reported support for that format.
//  - Heartbeats continue, so the old member keeps its data, its leader and its vote in elections.
//  - The old member stores no entries until it is upgraded. The leader excludes it from write
//    quorums and leadership transfers, and raises alarmNeedsUpgrade.
//
// Returning an error to Raft would be expensive: Raft retries a failed snapshot for ever, and each
// attempt flushes the state. So the transport blocks Raft's replication goroutine until the member
// can read a snapshot. Raft then opens a new snapshot.

// snapshotFormat is the cluster format that a member must support to read this program's snapshots.
const snapshotFormat = storage.ClusterFormat5

const alarmNeedsUpgrade = "needs_upgrade"

var (
	errSnapshotWithheld = errors.New("raftfsm: snapshot withheld: the member has not reported support for its format")
	errSnapshotOutdated = errors.New("raftfsm: snapshot is outdated after waiting for the member's upgrade; retrying with a new snapshot")
)

// outdatedPeerSet records the members that need a snapshot and are too old to read it.
type outdatedPeerSet struct {
	mu           sync.Mutex               // guards termByMember
	termByMember map[raft.ServerID]uint64 // term in which this leader found each member to be too old
}

// add records that a member was found too old in the given term, and reports whether the record is
// new.
func (w *outdatedPeerSet) add(id raft.ServerID, term uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.termByMember[id] >= term {
		return false
	}
	if w.termByMember == nil {
		w.termByMember = make(map[raft.ServerID]uint64)
	}
	w.termByMember[id] = term
	return true
}

func (w *outdatedPeerSet) remove(id raft.ServerID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.termByMember, id)
}

func (w *outdatedPeerSet) has(id raft.ServerID, term uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	found, ok := w.termByMember[id]
	return ok && found == term
}

// needsUpgrade reports whether a member needs a snapshot from this leader but is too old to read
// it.
func (n *Node) needsUpgrade(id raft.ServerID) bool {
	return n.peersTooOldForSnapshot.has(id, n.raft.CurrentTerm()) && !n.FormatEnabled(snapshotFormat)
}

// canInstallOurSnapshots reports whether a member with the given formats can install this member's
// snapshots.
func (n *Node) canInstallOurSnapshots(formats map[string]uint32) bool {
	return supportedFormats{maxVersionByFormatName: formats}.clusterFormat() >= snapshotFormat || n.allCanInstallOurSnapshots()
}

// allCanInstallOurSnapshots reports whether every member is known to be able to read this member's
// snapshots. If so, the leader need not ask a member for its supported formats before sending it a
// snapshot.
func (n *Node) allCanInstallOurSnapshots() bool {
	return n.FormatEnabled(snapshotFormat) || n.highestSupportedClusterFormat() < snapshotFormat || n.o.Peers == nil
}

// checkSnapshotReceiver reports whether the member s can read this leader's snapshot. It fetches
// the member's supported formats if necessary, and updates peersTooOldForSnapshot.
func (n *Node) checkSnapshotReceiver(s raft.Server, term uint64) bool {
	if n.allCanInstallOurSnapshots() {
		return true
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.o.quorumRPCTimeout())
	defer cancel()
	h, err := n.fetchHeartbeat(ctx, s)
	switch {
	case err != nil:
		return false
	case n.canInstallOurSnapshots(h.Formats):
		n.peersTooOldForSnapshot.remove(s.ID)
		return true
	case n.peersTooOldForSnapshot.add(s.ID, term):
		id := roster.MemberID(s.ID)
		n.log.Warn("member needs a snapshot that it is too old to read: upgrade it", "id", id, "address", string(s.Address), "version", h.Version)
	}
	return false
}

// tooOldJoinPause delays the rejection of a joining server that needs an upgrade. Without the
// pause, the server's immediate retries would flood the audit log. A longer pause would exceed the
// request's deadline.
const tooOldJoinPause = readDeadline * 3 / 4

// rejectJoinIfTooOldForSnapshot returns a *FormatError if the joining member needs a snapshot and
// its version cannot read that snapshot. It waits for tooOldJoinPause before it rejects the member.
func (n *Node) rejectJoinIfTooOldForSnapshot(ctx context.Context, j Join) error {
	server := roster.ServerID(j.ID, j.UUID)
	for began := time.Now(); n.needsUpgrade(server); {
		if time.Since(began) >= tooOldJoinPause {
			r, _ := n.supportedFormatsOf(server)
			return &FormatError{Entry: "snapshot", Member: j.ID, Address: j.Address, Version: r.programVersion}
		}
		if err := n.pause(ctx, joinRetryInterval, nil); err != nil {
			return noLeaderUnlessClosed(err)
		}
	}
	return nil
}

// snapshotGate is the transport that Raft calls. It withholds snapshots from old members.
type snapshotGate struct {
	*raftshim.Transport
	node *Node
}

// InstallSnapshot sends a snapshot, unless the member is too old to read it. In that case
// InstallSnapshot blocks, and returns an error once the member is upgraded or removed, or the term
// ends.
func (t snapshotGate) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	n := t.node
	receives := func() bool {
		s := raft.Server{ID: id, Address: to}
		// use the current address: the member may have restarted elsewhere
		if current, ok := n.storedServer(id); ok {
			s.Address = n.currentAddress(current)
		}
		return n.checkSnapshotReceiver(s, req.Term)
	}
	if n.allCanInstallOurSnapshots() || n.raftStarted.Load() && receives() {
		return t.Transport.InstallSnapshot(id, to, req, resp, data)
	}
	if stream, ok := data.(io.Closer); ok {
		_ = stream.Close() // closing ends the read transaction and cannot fail; Raft closes the reader again later
	}
	for t.MayBlockReplication(id, req.Term) && n.pause(n.ctx, formatPollInterval, nil) == nil {
		if receives() {
			return errSnapshotOutdated
		}
	}
	return errSnapshotWithheld
}
