package raftfsm

import (
	"fmt"
	"net/http"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// RefusedError reports that another member rejected a Raft connection.
type RefusedError struct {
	Address string
	Status  int
	Reason  string
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("raftfsm: %s refused a raft stream: %d %s", e.Address, e.Status, e.Reason)
}

func (n *Node) newTransport() (raft.Transport, error) {
	if n.o.Transport != nil {
		trans, err := n.o.Transport(n.Identity())
		if err != nil {
			return nil, fmt.Errorf("raftfsm: transport: %w", err)
		}
		return trans, nil
	}
	n.streamLayer = transport.NewLayer(n.o.Address, transportAdapter{n}, n.o.Dial)
	return transport.NewRaftTransport(n.streamLayer, n.log), nil
}

// UpgradeHandler serves GET /raft, where other members open Raft connections. It requires HTTP/1.1
// and checks the peer's cluster and member IDs itself. It responds with 404 if Options.Transport is
// set.
func (n *Node) UpgradeHandler() http.Handler {
	if n.streamLayer == nil {
		return http.NotFoundHandler()
	}
	return n.streamLayer
}

// transportAdapter implements transport.Member and raftshim.Member without adding to the API of Node.
type transportAdapter struct{ *Node }

func (m transportAdapter) LocalID() raft.ServerID { return m.localID }

func (m transportAdapter) PeerAddress(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress {
	return m.addresses.resolve(id, configured)
}

func (transportAdapter) ValidID(server raft.ServerID) bool {
	id, uuid := roster.Split(server)
	return roster.ValidID(id) && roster.ValidUUID(uuid)
}

func (m transportAdapter) Handshake(upTo uint64) transport.Handshake {
	return transport.Handshake{Epoch: m.Identity().History, Committed: transport.Fingerprint(m.divergence.fingerprintAt(upTo)), Tail: m.divergence.unappliedEntryFingerprints()}
}

func (m transportAdapter) CheckHandshake(peer raft.ServerID, h transport.Handshake) error {
	if ours := m.Identity().History; h.Epoch != ours {
		return &HistoryError{Ours: ours, Theirs: h.Epoch}
	}
	if m.divergence.checkPeerDiverged(peer, EntryMark(h.Committed)) || m.divergence.checkLogTailDiverged(peer, h.Tail) {
		return fmt.Errorf("%w: see the alarms of both members", ErrForgotten)
	}
	return nil
}

func (transportAdapter) RejectionError(address string, status int, reason string) error {
	return &RefusedError{Address: address, Status: status, Reason: reason}
}

// CheckSend silences a leader with a stalled disk, so that the followers hold an election. Raft's main
// loop hangs in the append meanwhile, and steps down once the append returns. Voters that are low on
// disk space receive only heartbeats; see checkDiskSpace.
func (m transportAdapter) CheckSend(to raft.ServerID, hasData bool) error {
	switch {
	case m.logStore.IsAppendStalled():
		return errStalled
	case hasData && m.memberHealth.isReplicationSuspended(to):
		return errSuspended
	}
	return nil
}

func (m transportAdapter) HasPeer(id raft.ServerID) bool {
	return roster.Contains(m.storedServers(), id)
}
func (m transportAdapter) HasDiverged(id raft.ServerID) bool { return m.divergence.has(id) }
func (m transportAdapter) Go(f func()) bool                  { return m.goroutinesUsingRaft.start(f) }

func (n *Node) disconnect(server raft.ServerID) {
	if n.streamLayer != nil {
		n.streamLayer.Disconnect(server)
	}
}
