package raftfsm

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// Members that were restored or recovered side by side are rivals. Each has its own epoch and a
// configuration without the others, so none is at a member's address. A restored member therefore
// watches its former peers until its cluster has regrown, and records a rival with a later epoch.
// Epochs are totally ordered, so only the latest one accepts values.

// isRegrowing reports whether this member's cluster was restored or recovered, and is still alone or
// smaller than before.
func (n *Node) isRegrowing() bool {
	size := len(n.currentServers())
	return n.Identity().History != "" && n.isMember() && (size == 1 || size < len(n.memberFile.FormerVoters()))
}

// forgetFormerVoters ends the watch on the former voters once the cluster has regrown, so that a later
// removal does not resume it.
func (n *Node) forgetFormerVoters() {
	former := n.memberFile.FormerVoters()
	if len(former) == 0 || len(n.voters()) < len(former) {
		return
	}
	if err := n.memberFile.ForgetFormerVoters(); err != nil {
		n.log.Warn("cannot record that the cluster has regrown, will retry", "error", err)
	}
}

// formerPeerAddresses returns the addresses at which a restored or recovered member looks for members of
// other epochs. It returns none for a rehearsal, which is neither on its join list nor in the place of
// a former voter, and must leave the cluster alone.
func (n *Node) formerPeerAddresses() []string {
	former := n.memberFile.FormerVoters()
	switch {
	case n.Identity().History == "":
		return nil
	case former[n.id] == n.o.Address:
		return slices.AppendSeq(slices.Clone(n.o.Join), maps.Values(former))
	case n.isNamedIn(n.o.Join):
		return n.o.Join
	}
	return nil
}

// isRival reports whether the server of a later epoch that has replied at address belongs to the same set
// of members as this one. A test server that has merely inherited the address does not.
func (n *Node) isRival(address string, r Hello) bool {
	_, hasFormerID := n.memberFile.FormerVoters()[r.ID]
	return n.isRegrowing() && slices.Contains(n.formerPeerAddresses(), address) && (hasFormerID || n.isNamedIn(r.JoinList))
}

// newRivalRecord returns the record of a rival. It is confirmed, because no configuration could back it.
func (n *Node) newRivalRecord(address string, r Hello) LaterEpoch {
	e := LaterEpoch{History: r.History, Member: r.ID, Address: address, Confirmed: true, Outsider: true}
	if roster.Index(n.currentServers(), r.ID) >= 0 {
		e.Member = r.UUID // "dmt remove" must not hit the member with the same ID
	}
	return e
}

// isNamedIn reports whether a join list has this member.
func (n *Node) isNamedIn(joinList []string) bool {
	alias := n.epochs.ownAlias.Load()
	return slices.Contains(joinList, n.o.Address) || alias != nil && slices.Contains(joinList, *alias)
}

// findOwnAlias checks whether the join list of a regrowing member has it under another host name than the
// advertised one. The Hello names no cluster, so that the members ignore one from a rehearsal.
func (n *Node) findOwnAlias() {
	if !n.isRegrowing() || n.isNamedIn(n.o.Join) {
		return
	}

	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, address := range n.o.Join {
		wg.Go(func() {
			r, err := n.o.Peers.Hello(ctx, address, Hello{ID: n.id, UUID: n.uuid, Address: n.o.Address})
			if err == nil && r.Life == n.incarnation {
				n.epochs.ownAlias.Store(&address)
			}
		})
	}
	wg.Wait()
}
