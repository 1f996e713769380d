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
	// discoverEvery is the interval between rounds of address discovery.
	discoverEvery = 500 * time.Millisecond

	// discoverRounds is the number of consecutive rounds that confirm a new address. With
	// fewer, lost messages could let a copy replace a running member; more prolong the outage.
	discoverRounds = 4
)

// addressBook holds peer addresses that are not yet in the Raft configuration.
type addressBook struct {
	mu          sync.Mutex                           // guards the maps
	unconfirmed map[raft.ServerID]string             // unconfirmed addresses from Hello messages
	confirmed   map[raft.ServerID]raft.ServerAddress // confirmed addresses, used instead of the configured ones
}

func (b *addressBook) addUnconfirmed(id raft.ServerID, address string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.unconfirmed == nil {
		b.unconfirmed = make(map[raft.ServerID]string)
	}
	b.unconfirmed[id] = address
}

func (b *addressBook) unconfirmedAddresses() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Values(b.unconfirmed))
}

func (b *addressBook) setConfirmed(id raft.ServerID, address raft.ServerAddress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.confirmed == nil {
		b.confirmed = make(map[raft.ServerID]raft.ServerAddress)
	}
	b.confirmed[id] = address
}

// resolve returns the address at which to dial a member.
func (b *addressBook) resolve(id raft.ServerID, stored raft.ServerAddress) raft.ServerAddress {
	b.mu.Lock()
	defer b.mu.Unlock()
	if address, ok := b.confirmed[id]; ok {
		return address
	}
	return stored
}

func (b *addressBook) dropConfirmed(id raft.ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.confirmed, id)
}

func (b *addressBook) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unconfirmed, b.confirmed = nil, nil
}

// currentAddress returns the best known address of a server of the stored configuration.
func (n *Node) currentAddress(s raft.Server) raft.ServerAddress {
	if s.ID == n.localID {
		return raft.ServerAddress(n.o.Address)
	}
	return n.addresses.resolve(s.ID, s.Address)
}

// knownAddresses returns all addresses at which a member may be, with duplicates.
func (n *Node) knownAddresses() []string {
	list := append(n.addresses.unconfirmedAddresses(), n.o.Join...)
	for _, s := range n.storedServers() {
		list = append(list, string(s.Address), string(n.currentAddress(s)))
	}
	return list
}

// recordPeerAddress records the address in a peer's Hello. Two members thus find each other even if only
// one has the other in its join list.
func (n *Node) recordPeerAddress(h Hello) {
	id := serverID(h.ID, h.UUID)
	if validAddress(h.Address) && slices.ContainsFunc(n.storedServers(), func(s raft.Server) bool { return s.ID == id }) {
		n.addresses.addUnconfirmed(id, h.Address)
	}
}

// peerSighting records that one incarnation of a member responded at its advertised address.
type peerSighting struct {
	id                   raft.ServerID
	address, incarnation string
}

// discoverAddresses looks for peers that have moved, until the node stops.
func (n *Node) discoverAddresses() {
	if n.o.Peers == nil {
		return
	}
	var rounds map[peerSighting]int // number of consecutive rounds with each sighting
	n.runEvery(discoverEvery, func() {
		previous := rounds
		rounds = nil
		switch {
		case n.raft.State() == raft.Leader:
			if slices.ContainsFunc(n.servers(), n.isUnreachable) {
				n.sendHelloToPeers() // an unreachable member may have moved and not know the leader's address
			}
		case n.hasLeader():
			n.addresses.reset()
		case n.otherVoters() > 0:
			rounds = make(map[peerSighting]int)
			seen := n.findUnambiguousPeers(n.sendHelloToPeers())
			for _, s := range seen {
				if rounds[s] = previous[s] + 1; rounds[s] >= discoverRounds {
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
	me.LeaderAddress = "" // an empty server would treat a Hello from the leader as an invitation
	replies := n.sendHellos(n.knownAddresses(), me)
	maps.DeleteFunc(replies, func(_ string, r Hello) bool { return r.ClusterID != me.ClusterID })
	for _, r := range replies {
		n.recordPeerAddress(r)
	}
	return replies
}

// findUnambiguousPeers returns the peers whose address is unambiguous in one round of replies. It returns
// nil if a leader exists, or if this member may be outdated or a copy.
func (n *Node) findUnambiguousPeers(replies map[string]Hello) []peerSighting {
	epoch := n.Identity().History
	lives := map[raft.ServerID]string{n.localID: n.incarnation}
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
		if life, seen := lives[id]; seen && life != r.Life {
			duplicated[id] = true
		}
		lives[id] = r.Life
		if dialed == r.Address && !r.Differs {
			list = append(list, peerSighting{id, r.Address, r.Life})
		}
	}
	return slices.DeleteFunc(list, func(s peerSighting) bool { return duplicated[s.id] || duplicated[n.localID] })
}

func (n *Node) adoptPeerAddress(found peerSighting, seen []peerSighting) {
	for _, s := range n.servers() {
		if s.ID == found.id && string(s.Address) != found.address && !n.hasLeader() {
			id, _ := splitServerID(s.ID)
			n.log.Info("member found at a new address", "id", id, "address", found.address, "previous", string(s.Address))
			n.stopDialingAbsentMembers(seen)
			n.addresses.setConfirmed(s.ID, raft.ServerAddress(found.address))
		}
	}
}

// stopDialingAbsentMembers stops dialing members that neither respond nor are in the join list. The moved
// members may be copies, whose leader must not replicate to a stopped original. A detached member
// returns by joining again.
func (n *Node) stopDialingAbsentMembers(seen []peerSighting) {
	for _, s := range n.servers() {
		answers := slices.ContainsFunc(seen, func(found peerSighting) bool { return found.id == s.ID })
		if s.ID != n.localID && !answers && !slices.Contains(n.o.Join, string(s.Address)) {
			n.addresses.setConfirmed(s.ID, placeholderAddress(s.ID))
		}
	}
}

// placeholderAddress stands for an unknown address. It is unique and cannot be dialed.
func placeholderAddress(member raft.ServerID) raft.ServerAddress {
	id, _ := splitServerID(member)
	return raft.ServerAddress(id + ".invalid:0")
}

// commitAddresses stores the leader's own address and its overrides in the configuration.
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

// commitMemberAddress commits a member's new address. The caller holds the admission lock.
//
// Raft changes one member at a time and rejects duplicate addresses. So the previous holder of the
// address first gets a placeholder, until its own new address is stored.
func (n *Node) commitMemberAddress(ctx context.Context, member raft.ServerID, address raft.ServerAddress) error {
	store := func(server raft.ServerID, to raft.ServerAddress) error {
		// For a member, AddNonvoter changes only the address: a voter keeps its vote.
		return n.changeMembership(ctx, func() raft.Future { return n.raft.AddNonvoter(server, to, 0, peerTimeout) })
	}
	for _, s := range n.storedServers() {
		if s.ID == member {
			continue
		}
		if n.currentAddress(s) == address {
			n.addresses.dropConfirmed(s.ID)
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
	n.addresses.dropConfirmed(member)
	id, _ := splitServerID(member)
	n.log.Info("member address changed", "id", id, "address", string(address))
	return nil
}

// singleVoteStore makes Raft grant at most one vote request in a term. Raft records a
// vote by the candidate's address and repeats it for that address, which may belong to
// another member by then. A candidate asks only once in a term, so no vote is lost.
type singleVoteStore struct{ raft.StableStore }

func (s singleVoteStore) Get(key []byte) ([]byte, error) {
	value, err := s.StableStore.Get(key)
	if string(key) == "LastVoteCand" && value != nil {
		value = []byte("voted") // this value matches no candidate's address
	}
	return value, err
}
