package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// A member converts its state file to the packed layout when it starts, whatever the cluster
// format is. The file is its snapshot, so a member that does not support snapshotFormat would
// download all of it, reject it, and be sent it again. Invariants:
//
//   - Until snapshotFormat is enabled, a snapshot goes only to a member that has just reported
//     that it supports that format. A member that does not answer gets none.
//   - Heartbeats continue, so the member keeps its data, its leader and its vote in elections.
//   - A member that waits for its upgrade stores no entries. The leader counts it for no quorum
//     of writes, never hands over to it, and raises alarmNeedsUpgrade.
//
// Raft opens a snapshot, which flushes the state, before it names the receiver, and it retries
// a failed one for ever. So the transport does not fail at once: it parks the goroutine that
// replicates to the member until that can read a snapshot. Raft then opens a new one.

// snapshotFormat is the lowest cluster format whose members read the state file of this build.
const snapshotFormat = storage.ClusterFormat5

const alarmNeedsUpgrade = "needs_upgrade"

var (
	errSnapshotWithheld = errors.New("raftfsm: snapshot withheld: the member has not reported that it can read it")
	errSnapshotOutdated = errors.New("raftfsm: the member is ready for a snapshot now, sending a newer one")
)

// withheldSnapshots records the members that need a snapshot and are too old to read it.
type withheldSnapshots struct {
	mu    sync.Mutex               // guards terms
	terms map[raft.ServerID]uint64 // in which this member, as leader, found that out
}

// add reports whether the member was not recorded in this term yet.
func (w *withheldSnapshots) add(id raft.ServerID, term uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.terms[id] >= term {
		return false
	}
	if w.terms == nil {
		w.terms = make(map[raft.ServerID]uint64)
	}
	w.terms[id] = term
	return true
}

func (w *withheldSnapshots) remove(id raft.ServerID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.terms, id)
}

func (w *withheldSnapshots) has(id raft.ServerID, term uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	found, ok := w.terms[id]
	return ok && found == term
}

// needsUpgrade reports whether this leader withholds a snapshot from a member that is too old.
func (n *Node) needsUpgrade(id raft.ServerID) bool {
	return n.withheld.has(id, n.raft.CurrentTerm()) && !n.FormatEnabled(snapshotFormat)
}

// readsSnapshots reports whether a member with these formats can install the state of this one.
func (n *Node) readsSnapshots(formats map[string]uint32) bool {
	return formatReport{formats: formats}.clusterFormat() >= snapshotFormat || n.allReadSnapshots()
}

// allReadSnapshots reports whether there is no need to ask a member for its formats.
func (n *Node) allReadSnapshots() bool {
	return n.FormatEnabled(snapshotFormat) || n.supportedFormat() < snapshotFormat || n.o.Peers == nil
}

// checkReceiver asks a member that needs a snapshot whether it can read one, and records the answer.
func (n *Node) checkReceiver(s raft.Server, term uint64) bool {
	if n.allReadSnapshots() {
		return true
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.o.proofTimeout())
	defer cancel()
	r, known := n.requestFormats(ctx, s)
	switch {
	case !known:
		return false
	case n.readsSnapshots(r.formats):
		n.withheld.remove(s.ID)
		return true
	case n.withheld.add(s.ID, term):
		id, _ := splitServerID(s.ID)
		n.log.Warn("member needs a snapshot that it is too old to read: upgrade it", "id", id, "address", string(s.Address), "version", r.version)
	}
	return false
}

// repeatedJoinPause delays the answer to a newcomer that needs an upgrade. It asks again at once,
// and every request is audited. A longer pause would outlast the deadline of its request.
const repeatedJoinPause = readDeadline * 3 / 4

// checkRepeatedJoin tells a member that keeps asking to join why it gets no log.
func (n *Node) checkRepeatedJoin(ctx context.Context, j Join) error {
	server := serverID(j.ID, j.UUID)
	for began := time.Now(); n.needsUpgrade(server); {
		if time.Since(began) >= repeatedJoinPause {
			r, _ := n.formatReportOf(server)
			return &FormatError{Entry: "snapshot", Member: j.ID, Address: j.Address, Version: r.version}
		}
		select {
		case <-time.After(formEvery):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
		case <-n.ctx.Done():
			return ErrClosed
		}
	}
	return nil
}

// InstallSnapshot sends a snapshot to a member that can read it. For any other member it
// returns an error, but not before that member can, or Raft needs the goroutine back.
func (t *quietTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	n := t.node
	receives := func() bool {
		s := raft.Server{ID: id, Address: to}
		for _, current := range n.servers() { // it may come back at another address
			if current.ID == id {
				s = current
			}
		}
		return n.checkReceiver(s, req.Term)
	}
	if n.allReadSnapshots() || n.up.Load() && receives() {
		return t.silentTransport.InstallSnapshot(id, to, req, resp, data)
	}
	if stream, ok := data.(io.Closer); ok {
		_ = stream.Close() // ends its read transaction and cannot fail; Raft closes it again
	}
	for t.mayWait(id, req.Term) {
		select {
		case <-time.After(formatPollEvery):
		case <-n.ctx.Done():
			return errSnapshotWithheld
		}
		if receives() {
			return errSnapshotOutdated
		}
	}
	return errSnapshotWithheld
}
