package raftfsm

import (
	"context"
	"fmt"
	"maps"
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

// knownAddresses returns all addresses at which a member may be, with duplicates.
func (n *Node) knownAddresses() []string {
	list := append(n.addresses.advertisedAddresses(), n.o.Join...)
	for _, s := range n.storedServers() {
		list = append(list, string(s.Address), string(n.currentAddress(s)))
	}
	return list
}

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
		case n.otherVoterCount() > 0:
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

// sendHelloToPeers sends a Hello to all known addresses, and returns the replies from members of this
// cluster, keyed by dialed address.
func (n *Node) sendHelloToPeers() map[string]Hello {
	me := n.newHello()
	// Hide the leader's address. A server with an empty directory would otherwise take this Hello
	// as an invitation to join.
	me.LeaderAddress = ""
	replies := n.sendHellos(n.knownAddresses(), me)
	maps.DeleteFunc(replies, func(_ string, r Hello) bool { return r.ClusterID != me.ClusterID })
	for _, r := range replies {
		n.recordPeerAddress(r)
	}
	return replies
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
			id := roster.MemberID(s.ID)
			n.log.Info("member found at a new address", "id", id, "address", found.address, "previous", string(s.Address))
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

// commitAddresses commits the new addresses of members that have moved, including the leader
// itself, to the Raft configuration.
func (n *Node) commitAddresses() error {
	moved := func(s raft.Server) bool { return s.Address != n.currentAddress(s) }
	if !slices.ContainsFunc(n.storedServers(), moved) {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, readDeadline)
	defer cancel()
	unlock, err := n.lockMembershipChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	for _, s := range n.storedServers() {
		if moved(s) {
			if err := n.commitMemberAddress(ctx, s.ID, n.currentAddress(s)); err != nil {
				return err
			}
		}
	}
	return nil
}

// commitMemberAddress commits a member's new address. The caller has called lockMembershipChanges.
//
// Raft rejects a configuration in which two members have the same address. If another member is
// still configured with this address, that member first gets a placeholder address. It keeps the
// placeholder until its own new address is committed.
func (n *Node) commitMemberAddress(ctx context.Context, member raft.ServerID, address raft.ServerAddress) error {
	store := func(server raft.ServerID, to raft.ServerAddress) error {
		// For an existing member, AddNonvoter changes only the address: a voter keeps its vote.
		return n.changeMembership(ctx, func() raft.Future { return n.raft.AddNonvoter(server, to, 0, peerTimeout) })
	}
	for _, s := range n.storedServers() {
		if s.ID == member {
			continue
		}
		if n.currentAddress(s) == address {
			n.addresses.dropAddressOverride(s.ID)
		}
		if s.Address == address {
			id := roster.MemberID(s.ID)
			if err := store(s.ID, placeholderAddress(s.ID)); err != nil {
				return fmt.Errorf("replace the old address of member %q with a placeholder: %w", id, err)
			}
		}
	}
	if err := store(member, address); err != nil {
		return err
	}
	n.addresses.dropAddressOverride(member)
	n.log.Info("member address changed", "id", roster.MemberID(member), "address", string(address))
	return nil
}
