package raftfsm

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// Raft's configuration stores the address of each member, and changing it takes a quorum. While
// there is a leader, a member with a new address requests the change by joining again (HandleJoin).
// If a majority has moved there is no leader, so:
//
//  1. Members without a leader send a Hello to every known address.
//  2. If a peer consistently responds at a new address, and nowhere else, that address
//     overrides the stored one, in memory.
//  3. Raft elects a leader, which commits its overrides. Followers drop theirs.
//
// An override only changes where a member dials. Every connection still passes the handshake, which
// checks cluster, member, epoch and log.

const (
	// discoveryInterval is the time between two searches for peers that have moved to a new
	// address.
	discoveryInterval = 500 * time.Millisecond

	// roundsToConfirmAddress is how many times in a row a peer must respond at a new address before
	// that address is used. With a smaller value, a few lost messages could let a clone replace a
	// member that is still running. A larger value prolongs the outage after a move.
	roundsToConfirmAddress = 4
)

// discoveredPeerAddress is an address at which a peer has responded. The field incarnation is the
// random ID of the peer's current process.
type discoveredPeerAddress struct {
	id                   raft.ServerID
	address, incarnation string
}

// discoverAddresses periodically looks for peers that have moved to a new address. It runs until
// this member stops.
func (n *Node) discoverAddresses() {
	if n.o.Peers == nil {
		return
	}
	var rounds map[discoveredPeerAddress]int // number of consecutive rounds in which each peer responded at the same address
	n.runEvery(discoveryInterval, func() {
		previous := rounds
		rounds = nil
		switch {
		case n.raft.State() == raft.Leader:
			if slices.ContainsFunc(n.currentServers(), n.isUnreachable) {
				// tell the peers the leader's address, so that a member that has moved can report
				// its own
				n.sendHelloToPeers()
			}
		case n.hasLeader():
			n.addresses.reset()
		case len(n.otherVoters()) > 0:
			rounds = make(map[discoveredPeerAddress]int)
			seen := n.peersWithConfirmedAddress(n.sendHelloToPeers())
			for _, s := range seen {
				if rounds[s] = previous[s] + 1; rounds[s] >= roundsToConfirmAddress {
					n.adoptPeerAddress(s, seen)
				}
			}
		}
	})
}

// peersWithConfirmedAddress returns the peers that replied at their own advertised address. It
// omits a peer whose ID appears in the replies of two different processes.
//
// It returns no peers at all in three cases: a reply names a leader, a reply has a later epoch, or
// another process uses this member's ID.
func (n *Node) peersWithConfirmedAddress(replies map[string]Hello) []discoveredPeerAddress {
	epoch := n.Identity().History
	incarnationByID := map[raft.ServerID]string{n.localID: n.incarnation}
	duplicated := make(map[raft.ServerID]bool)
	var list []discoveredPeerAddress
	for dialed, r := range replies {
		if r.History < epoch {
			continue
		}
		if r.History > epoch || r.LeaderAddress != "" {
			return nil
		}
		id := roster.ServerID(r.ID, r.UUID)
		if incarnation, seen := incarnationByID[id]; seen && incarnation != r.Life {
			duplicated[id] = true
		}
		incarnationByID[id] = r.Life
		if dialed == r.Address && !r.Differs {
			list = append(list, discoveredPeerAddress{id, r.Address, r.Life})
		}
	}
	return slices.DeleteFunc(list, func(s discoveredPeerAddress) bool { return duplicated[s.id] || duplicated[n.localID] })
}

func (n *Node) adoptPeerAddress(found discoveredPeerAddress, seen []discoveredPeerAddress) {
	for _, s := range n.currentServers() {
		if s.ID == found.id && string(s.Address) != found.address && !n.hasLeader() {
			n.log.Info("member found at a new address", "id", roster.MemberID(s.ID), "address", found.address, "previous", string(s.Address))
			n.stopDialingUnresponsiveMembers(seen)
			n.addresses.overrideAddress(s.ID, raft.ServerAddress(found.address))
		}
	}
}

// stopDialingUnresponsiveMembers keeps a cloned cluster away from the original members. Peers found
// at new addresses may be clones, and a cloned leader must not replicate to an original member that
// restarts later.
//
// It affects each member that is neither in seen nor in the join list. Such a member is dialed
// again once it sends a join request.
func (n *Node) stopDialingUnresponsiveMembers(seen []discoveredPeerAddress) {
	for _, s := range n.currentServers() {
		answers := slices.ContainsFunc(seen, func(found discoveredPeerAddress) bool { return found.id == s.ID })
		if s.ID != n.localID && !answers && !slices.Contains(n.o.Join, string(s.Address)) {
			n.addresses.overrideAddress(s.ID, placeholderAddress(s.ID))
		}
	}
}

// placeholderAddress returns a stand-in for a member's unknown address. The result is unique to the
// member and cannot be dialed.
func placeholderAddress(member raft.ServerID) raft.ServerAddress {
	return raft.ServerAddress(roster.MemberID(member) + ".invalid:0")
}

// PeerAddresses returns the addresses of the other members. Unlike Members, it is cheap enough for every request.
func (n *Node) PeerAddresses() []string {
	var addresses []string
	for _, s := range n.currentServers() {
		if s.ID != n.localID {
			addresses = append(addresses, string(s.Address))
		}
	}

	// A joining server hears from the leader long before a large snapshot brings it the configuration.
	if leader, id := n.raft.LeaderWithID(); len(addresses) == 0 && leader != "" && id != n.localID {
		addresses = append(addresses, string(leader))
	}
	return addresses
}
