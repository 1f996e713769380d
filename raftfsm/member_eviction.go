package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// Nobody tells a member that the cluster goes on without it. It finds out by itself,
// and stops, when somebody proves to lead the cluster and one of these is so:
//
//   - the log here, which once had it as a member, ends without it: it was removed;
//   - the leader is of a later history: the cluster was recovered or restored;
//   - the leader holds other entries than were committed here: the cluster has
//     forgotten them, or this member has.
//
// Without a quorum it goes on. The directory stays as it is.
const (
	removedAfter  = 5 * time.Second // without a word from a leader
	standingEvery = time.Second
)

// watchStanding stops a process that the cluster goes on without.
func (n *Node) watchStanding() {
	ticker := time.NewTicker(standingEvery)
	defer ticker.Stop()
	began := time.Now()
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-ticker.C:
		}
		heard := n.raft.LastContact()
		if heard.Before(began) {
			heard = began
		}
		silent := time.Since(heard) >= removedAfter
		addrs := n.knownAddresses()
		if suspects := n.suspects.Swap(nil); suspects != nil {
			addrs = append(addrs, *suspects)
		} else if !silent && len(n.differences.all(n.servers())) == 0 {
			continue
		}
		if n.raft.State() == raft.Leader {
			continue
		}
		if err := n.expelled(addrs, silent); err != nil {
			n.removed.Store(errors.Is(err, ErrRemoved))
			n.stopProcess(err)
			return
		}
	}
}

// expelled asks those at some addresses why the cluster goes on without this member. It
// returns nil if it does not, or nobody proves it.
func (n *Node) expelled(addrs []string, silent bool) error {
	if n.o.Peers == nil {
		return nil
	}
	asked := make(map[string]bool)
	for _, r := range n.helloAll(addrs) {
		if r.LeaderAddress == "" || r.LeaderAddress == n.o.Address || r.ClusterID != n.ClusterID() || asked[r.LeaderAddress] {
			continue
		}
		asked[r.LeaderAddress] = true
		applied, _ := n.db.Applied()
		ctx, cancel := context.WithTimeout(n.ctx, n.o.proofTimeout())
		leader, err := n.o.Peers.Hello(ctx, r.LeaderAddress, n.hello())
		var index ReadIndex
		if err == nil {
			index, err = n.o.Peers.ReadIndex(ctx, r.LeaderAddress)
		}
		cancel()
		if err != nil {
			continue // it is asked again
		}
		switch ours := n.Identity().History; {
		case leader.History > ours:
			return &HistoryError{Ours: leader.History, Theirs: ours}
		case leader.History < ours:
		case leader.Differs || n.differs(serverID(leader.ID, leader.UUID), leader.Committed) || index.Index < applied:
			return fmt.Errorf("%w: the leader %s (commit index %d) lacks entries that %s has applied (index %d); "+
				"run \"dmt salvage %s\" to recover them, then delete that directory and restart the member with --join",
				ErrForgotten, leader.ID, index.Index, n.ident.ID, applied, shell.Quote(n.o.Dir))
		case silent && index.Term >= n.raft.CurrentTerm() && n.isFormerMember():
			return ErrRemoved
		case silent && n.isMember():
			// It may have been removed while it was down, or somebody else be heard in its place.
			ctx, cancel := context.WithTimeout(n.ctx, readDeadline)
			_, err := n.o.Peers.Join(ctx, r.LeaderAddress, n.joinRequest(leader.ClusterID))
			cancel()
			if errors.As(err, new(*HoldsDataError)) {
				return ErrRemoved
			}
			if errors.As(err, new(*RunningError)) {
				return err
			}
			if err != nil {
				n.log.Info("the leader does not take this member", "error", err) // it is asked again
			}
		}
	}
	return nil
}

// isMember says whether the latest configuration holds this member.
func (n *Node) isMember() bool { return n.among(n.servers()) }

func (n *Node) among(servers []raft.Server) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == n.server })
}

// isIn says whether a configuration, encoded as Raft does, holds this member.
func (n *Node) isIn(conf []byte) bool {
	return len(conf) > 0 && n.among(raft.DecodeConfiguration(conf).Servers)
}

// isFormerMember says whether the last configuration in the log lacks this member, and one
// before it does not. The configuration that Raft goes by would not do: the log shows the
// entry that adds a member while it is still being synced, and Raft takes it over later.
func (n *Node) isFormerMember() bool {
	first, last, err := logBounds(n.logs)
	if err != nil || first == 0 {
		return false // asked again; a log that cannot be read stops the process elsewhere
	}
	lacks := false
	for i := last; i >= first; i-- {
		var entry raft.Log
		if n.logs.GetLog(i, &entry) != nil || entry.Type != raft.LogConfiguration {
			continue
		}
		if n.isIn(entry.Data) {
			return lacks
		}
		lacks = true
	}
	state, ok := n.db.FlushedState()
	return lacks && ok && n.isIn(state.Configuration)
}
