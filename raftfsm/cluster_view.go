package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftshim"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// clusterView tells which members the cluster has and where they are, and polls them.
type clusterView struct {
	raft         *raft.Raft
	localID      raft.ServerID
	localAddress string
	peers        Peers // nil in a single-member cluster
	addresses    addressBook
}

// currentServers returns the members of the latest Raft configuration, each with its current address,
// which may not be committed yet.
func (v *clusterView) currentServers() []raft.Server {
	servers := v.storedServers()
	for i, s := range servers {
		servers[i].Address = v.currentAddress(s)
	}
	return servers
}

// storedServers returns a copy of the latest configuration, committed or not.
func (v *clusterView) storedServers() []raft.Server {
	f := v.raft.GetConfiguration()
	if err := f.Error(); err != nil {
		return nil // cannot happen: the future is already resolved
	}
	return slices.Clone(f.Configuration().Servers)
}

// storedServer looks up a server in the latest configuration.
func (v *clusterView) storedServer(id raft.ServerID) (raft.Server, bool) {
	for _, s := range v.storedServers() {
		if s.ID == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// currentAddress returns the address at which to reach a server of the Raft configuration. It
// differs from the configured address if the server has moved.
func (v *clusterView) currentAddress(s raft.Server) raft.ServerAddress {
	if s.ID == v.localID {
		return raft.ServerAddress(v.localAddress)
	}
	return v.addresses.resolve(s.ID, s.Address)
}

func (v *clusterView) voters() []raft.Server {
	return slices.DeleteFunc(v.currentServers(), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
}

func (v *clusterView) otherVoters() []raft.Server {
	return slices.DeleteFunc(v.voters(), func(s raft.Server) bool { return s.ID == v.localID })
}

// otherVoterIDs returns the server IDs of the other voters, whose clocks count towards the median.
func (v *clusterView) otherVoterIDs() []string {
	var others []string
	for _, s := range v.otherVoters() {
		others = append(others, string(s.ID))
	}
	return others
}

// isVoter reports whether this member has a vote.
func (v *clusterView) isVoter() bool { return roster.Contains(v.voters(), v.localID) }

// isMember reports whether the latest configuration includes this member.
func (v *clusterView) isMember() bool { return roster.Contains(v.currentServers(), v.localID) }

func (v *clusterView) hasLeader() bool {
	addr, _ := raftshim.KnownLeader(v.raft)
	return addr != ""
}

// recordPeerAddress records the address in a peer's Hello. Two members thus find each other even if
// only one has the other in its join list.
func (v *clusterView) recordPeerAddress(h Hello) {
	id := roster.ServerID(h.ID, h.UUID)
	if validAddress(h.Address) && roster.Contains(v.storedServers(), id) {
		v.addresses.recordAdvertisedAddress(id, h.Address)
	}
}

func validAddress(address string) bool {
	return address != "" && len(address) <= 256 && !strings.ContainsAny(address, " \r\n/")
}

var (
	errNoPeers      = errors.New("raftfsm: cannot reach members: Options.Peers is not set")
	errWrongDataDir = errors.New("the member runs on another data directory than the one it joined with")
)

// checkResponder returns an error unless a response with the given IDs comes from the server s.
func checkResponder(s raft.Server, id, uuid string) error {
	switch wantID, wantUUID := roster.Split(s.ID); {
	case id != wantID:
		return fmt.Errorf("a different member, %q, responded at the member's address", id)
	case uuid != wantUUID:
		return errWrongDataDir
	}
	return nil
}

// fetchHeartbeat sends a health check to a member.
func (v *clusterView) fetchHeartbeat(ctx context.Context, s raft.Server) (Heartbeat, error) {
	h, err := v.fetchHeartbeatAt(ctx, string(s.Address))
	return h, cmp.Or(err, checkResponder(s, h.ID, h.UUID))
}

// fetchHeartbeatAt sends a health check to any server. It returns a *release.TooOldError for one that is too old,
// which therefore cannot connect, join, supply a repair, or count towards a cluster format.
func (v *clusterView) fetchHeartbeatAt(ctx context.Context, address string) (Heartbeat, error) {
	if v.peers == nil {
		return Heartbeat{}, errNoPeers
	}
	h, err := v.peers.Heartbeat(ctx, address)
	if err != nil {
		return h, err
	}
	return h, release.CheckPeer(h.ID+" at "+address, h.Version)
}

// fetchVerification requests a member's result of a verification.
func (v *clusterView) fetchVerification(ctx context.Context, s raft.Server, id VerificationID) (MemberVerification, error) {
	if v.peers == nil {
		return MemberVerification{}, errNoPeers
	}
	m, err := v.peers.Verification(ctx, string(s.Address), id)
	m.Address = string(s.Address)
	return m, cmp.Or(err, checkResponder(s, m.ID, m.UUID))
}

// pollOthers calls poll concurrently for all servers but the local one, and returns the results for
// which it reports true.
func pollOthers[T any](v *clusterView, servers []raft.Server, poll func(raft.Server) (T, bool)) map[raft.ServerID]T {
	var wg sync.WaitGroup
	var mu sync.Mutex // guards results
	results := make(map[raft.ServerID]T)
	for _, s := range servers {
		if s.ID == v.localID {
			continue
		}
		wg.Go(func() {
			if result, ok := poll(s); ok {
				mu.Lock()
				defer mu.Unlock()
				results[s.ID] = result
			}
		})
	}
	wg.Wait()
	return results
}

// addressBook holds peer addresses that are not yet in the Raft configuration.
type addressBook struct {
	mu             sync.Mutex               // guards the maps
	advertisedByID map[raft.ServerID]string // addresses that peers have advertised in Hello messages
	// addresses to dial instead of the addresses in the Raft configuration
	overrideByID map[raft.ServerID]raft.ServerAddress
}

func (b *addressBook) recordAdvertisedAddress(id raft.ServerID, address string) {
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

func (b *addressBook) forgetAdvertised(isFormer func(raft.ServerID) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.advertisedByID, func(id raft.ServerID, _ string) bool { return isFormer(id) })
}

func (b *addressBook) overrideAddress(id raft.ServerID, address raft.ServerAddress) {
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

func (b *addressBook) dropAddressOverride(id raft.ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.overrideByID, id)
}

func (b *addressBook) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.advertisedByID, b.overrideByID = nil, nil
}
