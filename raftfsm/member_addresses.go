package raftfsm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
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

	// roundsToConfirmAddress is the number of consecutive searches in which a peer must respond at
	// a new address before that address is used. With fewer, lost messages could let a copy replace
	// a running member; more prolong the outage.
	roundsToConfirmAddress = 4
)

// addressBook holds peer addresses that are not yet in the Raft configuration.
type addressBook struct {
	mu             sync.Mutex               // guards the maps
	advertisedByID map[raft.ServerID]string // addresses that peers have advertised in Hello messages
	// addresses to dial instead of the addresses in the Raft configuration
	overrideByID map[raft.ServerID]raft.ServerAddress
}

func (b *addressBook) addAdvertised(id raft.ServerID, address string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.advertisedByID == nil {
		b.advertisedByID = make(map[raft.ServerID]string)
	}
	b.advertisedByID[id] = address
}

func (b *addressBook) advertisedAddresses() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Values(b.advertisedByID))
}

func (b *addressBook) setOverride(id raft.ServerID, address raft.ServerAddress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.overrideByID == nil {
		b.overrideByID = make(map[raft.ServerID]raft.ServerAddress)
	}
	b.overrideByID[id] = address
}

// resolve returns the address at which to dial a member.
func (b *addressBook) resolve(id raft.ServerID, stored raft.ServerAddress) raft.ServerAddress {
	b.mu.Lock()
	defer b.mu.Unlock()
	if address, ok := b.overrideByID[id]; ok {
		return address
	}
	return stored
}

func (b *addressBook) dropOverride(id raft.ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.overrideByID, id)
}

func (b *addressBook) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.advertisedByID, b.overrideByID = nil, nil
}

// currentAddress returns the address at which to reach a server of the Raft configuration. It
// differs from the configured address if the server has moved.
func (n *Node) currentAddress(s raft.Server) raft.ServerAddress {
	if s.ID == n.localID {
		return raft.ServerAddress(n.o.Address)
	}
	return n.addresses.resolve(s.ID, s.Address)
}

// knownAddresses returns all addresses at which a member may be, with duplicates.
func (n *Node) knownAddresses() []string {
	list := append(n.addresses.advertisedAddresses(), n.o.Join...)
	for _, s := range n.storedServers() {
		list = append(list, string(s.Address), string(n.currentAddress(s)))
	}
	return list
}

// recordPeerAddress records the address in a peer's Hello. Two members thus find each other even if
// only one has the other in its join list.
func (n *Node) recordPeerAddress(h Hello) {
	id := serverID(h.ID, h.UUID)
	if validAddress(h.Address) && slices.ContainsFunc(n.storedServers(), func(s raft.Server) bool { return s.ID == id }) {
		n.addresses.addAdvertised(id, h.Address)
	}
}

// peerSighting records that one run of a member's process (an incarnation) responded at the address
// that it advertises.
type peerSighting struct {
	id                   raft.ServerID
	address, incarnation string
}

// discoverAddresses looks for peers that have moved, until the node stops.
func (n *Node) discoverAddresses() {
	if n.o.Peers == nil {
		return
	}
	var rounds map[peerSighting]int // number of consecutive rounds in which each peer responded at the same address
	n.runEvery(discoveryInterval, func() {
		previous := rounds
		rounds = nil
		switch {
		case n.raft.State() == raft.Leader:
			if slices.ContainsFunc(n.currentServers(), n.isUnreachable) {
				n.sendHelloToPeers() // an unreachable member may have moved and not know the leader's address
			}
		case n.hasLeader():
			n.addresses.reset()
		case n.otherVoterCount() > 0:
			rounds = make(map[peerSighting]int)
			seen := n.findUnambiguousPeers(n.sendHelloToPeers())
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
	// a server with an empty directory would treat a Hello from the leader as an invitation to join
	me.LeaderAddress = ""
	replies := n.sendHellos(n.knownAddresses(), me)
	maps.DeleteFunc(replies, func(_ string, r Hello) bool { return r.ClusterID != me.ClusterID })
	for _, r := range replies {
		n.recordPeerAddress(r)
	}
	return replies
}

// findUnambiguousPeers returns the peers that replied at their advertised address, and for which
// only one process replied. It returns nil if a reply names a leader or a later epoch, or if a
// second process runs with this member's identity.
func (n *Node) findUnambiguousPeers(replies map[string]Hello) []peerSighting {
	epoch := n.Identity().History
	incarnationByID := map[raft.ServerID]string{n.localID: n.incarnation}
	duplicated := make(map[raft.ServerID]bool)
	var list []peerSighting
	for dialed, r := range replies {
		if r.History < epoch {
			continue
		}
		if r.History > epoch || r.LeaderAddress != "" {
			return nil
		}
		id := serverID(r.ID, r.UUID)
		if incarnation, seen := incarnationByID[id]; seen && incarnation != r.Life {
			duplicated[id] = true
		}
		incarnationByID[id] = r.Life
		if dialed == r.Address && !r.Differs {
			list = append(list, peerSighting{id, r.Address, r.Life})
		}
	}
	return slices.DeleteFunc(list, func(s peerSighting) bool { return duplicated[s.id] || duplicated[n.localID] })
}

func (n *Node) adoptPeerAddress(found peerSighting, seen []peerSighting) {
	for _, s := range n.currentServers() {
		if s.ID == found.id && string(s.Address) != found.address && !n.hasLeader() {
			id, _ := splitServerID(s.ID)
			n.log.Info("member found at a new address", "id", id, "address", found.address, "previous", string(s.Address))
			n.stopDialingAbsentMembers(seen)
			n.addresses.setOverride(s.ID, raft.ServerAddress(found.address))
		}
	}
}

// stopDialingAbsentMembers stops dialing members that neither respond nor are in the join list. The
// members at the new addresses may be copies of the real members, and a leader among the copies
// must not replicate to an original that restarts later. An absent member is dialed again once it
// sends a join request.
func (n *Node) stopDialingAbsentMembers(seen []peerSighting) {
	for _, s := range n.currentServers() {
		answers := slices.ContainsFunc(seen, func(found peerSighting) bool { return found.id == s.ID })
		if s.ID != n.localID && !answers && !slices.Contains(n.o.Join, string(s.Address)) {
			n.addresses.setOverride(s.ID, placeholderAddress(s.ID))
		}
	}
}

// placeholderAddress returns a stand-in for a member's unknown address. The result is unique to the
// member and cannot be dialed.
func placeholderAddress(member raft.ServerID) raft.ServerAddress {
	id, _ := splitServerID(member)
	return raft.ServerAddress(id + ".invalid:0")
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
// Raft changes one member at a time and rejects duplicate addresses. So a member that is still
// configured with the address first gets a placeholder, until its own new address is committed.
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
			n.addresses.dropOverride(s.ID)
		}
		if s.Address == address {
			id, _ := splitServerID(s.ID)
			if err := store(s.ID, placeholderAddress(s.ID)); err != nil {
				return fmt.Errorf("replace the old address of member %q with a placeholder: %w", id, err)
			}
		}
	}
	if err := store(member, address); err != nil {
		return err
	}
	n.addresses.dropOverride(member)
	id, _ := splitServerID(member)
	n.log.Info("member address changed", "id", id, "address", string(address))
	return nil
}

// singleVoteStore makes Raft grant at most one vote request in a term. Raft records a vote by the
// candidate's address, and grants the vote again to any request from that address, which may belong
// to another member by then. A candidate requests a vote only once in a term, so rejecting the
// repeat loses no vote.
type singleVoteStore struct{ raft.StableStore }

func (s singleVoteStore) Get(key []byte) ([]byte, error) {
	value, err := s.StableStore.Get(key)
	if string(key) == "LastVoteCand" && value != nil {
		value = []byte("voted") // this value matches no candidate's address
	}
	return value, err
}
