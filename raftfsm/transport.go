package raftfsm

import (
	"fmt"
	"net/http"

	"github.com/hashicorp/raft"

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
	n.stream = transport.NewLayer(n.o.Address, transportMember{n}, n.o.Dial)
	return transport.NewRaftTransport(n.stream, n.log), nil
}

// UpgradeHandler serves GET /raft, where other members open Raft streams. It
// needs HTTP/1.1 and no authentication but its own. Under Options.Transport it
// answers 404.
func (n *Node) UpgradeHandler() http.Handler {
	if n.stream == nil {
		return http.NotFoundHandler()
	}
	return n.stream
}

// transportMember implements transport.Member without adding to the API of Node.
type transportMember struct{ *Node }

func (m transportMember) LocalID() raft.ServerID { return m.server }

func (m transportMember) PeerAddress(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress {
	return m.addresses.resolve(id, configured)
}

func (transportMember) ValidID(server raft.ServerID) bool {
	id, uuid := splitServerID(server)
	return validID(id) && validUUID(uuid)
}

func (m transportMember) Handshake(upTo uint64) transport.Handshake {
	return transport.Handshake{Epoch: m.Identity().History, Committed: transport.Fingerprint(m.markAt(upTo)), Tail: m.tail()}
}

func (m transportMember) CheckHandshake(peer raft.ServerID, h transport.Handshake) error {
	if ours := m.Identity().History; h.Epoch != ours {
		return &HistoryError{Ours: ours, Theirs: h.Epoch}
	}
	if m.differs(peer, EntryMark(h.Committed)) || m.tailDiffers(peer, h.Tail) {
		return fmt.Errorf("%w: see the alarms of both", ErrForgotten)
	}
	return nil
}

func (transportMember) RejectionError(address string, status int, reason string) error {
	return &RefusedError{Address: address, Status: status, Reason: reason}
}
