package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// Raft does not notify a member that the cluster has continued without it. The member checks this
// itself, and stops if a confirmed leader exists and one of these holds:
//
//   - The member was removed: an earlier configuration includes it, but the latest
//     does not.
//   - The leader has a later epoch: the cluster was recovered or restored. See laterEpochError
//     for the exceptions.
//   - The leader's log conflicts with entries committed here: one side has lost data.
//
// Without a quorum the member keeps running. Its directory is never changed.
const (
	// time without contact from a leader after which a member checks for its eviction
	evictionCheckAfter    = 5 * time.Second
	evictionCheckInterval = time.Second
)

// stopWhenEvicted stops the process once the cluster has continued without this member.
func (n *Node) stopWhenEvicted() {
	began := time.Now()
	for n.pause(n.ctx, evictionCheckInterval-time.Since(began)%evictionCheckInterval, nil) == nil {
		lastContact := n.raft.LastContact()
		if lastContact.Before(began) {
			lastContact = began
		}
		silent := time.Since(lastContact) >= evictionCheckAfter
		addrs := n.knownAddresses()
		if suspects := n.possiblyDivergedLeader.Swap(nil); suspects != nil {
			addrs = append(addrs, *suspects)
		} else if !silent && len(n.divergence.alarmTexts(n.currentServers())) == 0 {
			continue
		}
		if n.raft.State() == raft.Leader {
			continue
		}
		if err := n.checkStillInCluster(addrs, silent); err != nil {
			n.removed.Store(errors.Is(err, ErrRemoved))
			n.stopProcess(err)
			return
		}
	}
}

// checkStillInCluster returns an error if the leader confirms that the cluster has continued
// without this member. The member must then stop. It looks for the leader through addrs, and
// returns nil if it finds no leader. The argument silent is true if no leader has contacted this
// member recently.
func (n *Node) checkStillInCluster(addrs []string, silent bool) error {
	if n.o.Peers == nil {
		return nil
	}
	contacted := make(map[string]bool)
	byAddress := n.sendHellos(addrs, n.newHello())
	for _, r := range n.repliesFromOthers(byAddress) {
		if r.LeaderAddress == "" || r.LeaderAddress == n.o.Address || r.ClusterID != n.ClusterID() || contacted[r.LeaderAddress] {
			continue
		}
		contacted[r.LeaderAddress] = true
		applied, _ := n.db.Applied()
		ctx, cancel := context.WithTimeout(n.ctx, n.o.quorumRPCTimeout())
		leader, err := n.o.Peers.Hello(ctx, r.LeaderAddress, n.newHello())
		var index ReadIndex
		if err == nil {
			index, err = n.o.Peers.ReadIndex(ctx, r.LeaderAddress)
		}
		cancel()
		if err != nil {
			continue // the next eviction check contacts the leader again
		}
		switch ours := n.Identity().History; {
		case leader.History > ours:
			if err := n.laterEpochError(leader, byAddress); err != nil {
				return err
			}
		case leader.History < ours:
		case leader.Differs || n.divergence.checkPeerDiverged(roster.ServerID(leader.ID, leader.UUID), leader.Committed) ||
			index.Index < applied:
			return fmt.Errorf("%w: the leader %s (commit index %d) lacks entries that %s has applied (index %d); "+
				"run \"dmt salvage %s\" to recover them, and restart the member with an empty directory and --join; %s",
				ErrForgotten, leader.ID, index.Index, n.id, applied, shell.Quote(n.o.Dir), keepDirAdvice)
		case silent && index.Term >= n.raft.CurrentTerm() && n.isFormerMember():
			return ErrRemoved
		case silent && n.isMember():
			// Send a join request. The leader's response reveals whether this member was removed
			// while it was down, or whether a clone is running under its ID.
			ctx, cancel := context.WithTimeout(n.ctx, readDeadline)
			_, err := n.o.Peers.Join(ctx, r.LeaderAddress, n.newJoinRequest(leader.ClusterID))
			cancel()
			if errors.As(err, new(*HoldsDataError)) {
				return ErrRemoved
			}
			if errors.As(err, new(*RunningError)) {
				return err
			}
			if err != nil {
				n.log.Info("the leader rejected this member's join request", "error", err)
			}
		}
	}
	return nil
}

// laterEpochError returns the error with which a member stops, once it has found the leader of a later
// epoch through the given replies. It returns nil if the member should wait for its own quorum instead:
// that epoch may be only a copy, or the operator may yet undo the restore, which needs this member.
func (n *Node) laterEpochError(leader Hello, byAddress map[string]Hello) error {
	select {
	case <-n.ready:
		return nil // it has been part of a working cluster since its start
	default:
	}
	replies := n.repliesFromOthers(byAddress)
	if n.namesOwnLeader(replies) {
		return nil
	}

	// A join list often names the address of a former member, so that alone shows nothing. Either the
	// epoch has taken over the ID of a member, or the operator has sent this member there.
	servers := n.currentServers()
	hasMemberID := slices.ContainsFunc(append(replies, leader), func(r Hello) bool {
		return r.History == leader.History && roster.Index(servers, r.ID) >= 0
	})
	listsOwnCluster := len(n.o.Join) == 0 || slices.ContainsFunc(n.o.Join, func(address string) bool {
		isOwnAlias := byAddress[address].UUID == n.uuid
		return isOwnAlias || slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.Address) == address })
	})
	inviter := n.leaderAddressToJoin.Load()
	isInvited := inviter != nil && *inviter == leader.Address
	if !hasMemberID && listsOwnCluster && !isInvited {
		return nil
	}

	err := &HistoryError{Ours: leader.History, Theirs: n.Identity().History}
	if len(n.supersedingEpochs()) == 0 {
		return fmt.Errorf("%w; but if %s at %s is only a copy, keep the directory: stop the copy, and start this member again", err, leader.ID, leader.Address)
	}
	return fmt.Errorf(`%w; to undo the restore instead, stop the restored member, start the old ones, and see their "dmt status"`, err)
}

// namesOwnLeader reports whether a reply from this member's cluster and epoch names a leader.
func (n *Node) namesOwnLeader(replies []Hello) bool {
	return slices.ContainsFunc(replies, func(r Hello) bool {
		return r.ClusterID == n.ClusterID() && r.History == n.Identity().History && r.LeaderAddress != ""
	})
}
