package raftfsm

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/window"
)

// A copy that was restored without a new cluster ID looks like a real restore. Three rules keep it from
// stopping a healthy cluster:
//
//   - The address in a record may come from an outdated configuration. Until a member with the current
//     configuration has confirmed the record, it exists only on members that list that address too.
//   - If nothing suggests a real restore (isCopy), the leader undoes its epoch once the server has
//     left and the member is back with its own directory.
//   - A later epoch that is merely in a join list neither stops a member (laterEpochError), nor draws
//     a joining server away from a working cluster.

// minCopyAbsence is how long a copy must be gone, and the member back, before the cluster resumes. With
// a smaller value, a few lost messages undo an epoch that still runs. A larger one prolongs the outage.
const minCopyAbsence = 2 * healthCheckInterval

// isSettled reports whether the record holds in any configuration.
func (e LaterEpoch) isSettled() bool { return e.Confirmed || e.Undone }

// isBackedBy reports whether a member with the given configuration and records would make this record.
func (e LaterEpoch) isBackedBy(servers []raft.Server, records []LaterEpoch) bool {
	return memberIDsByAddress(servers, records)[e.Address] == e.Member
}

// outdatedFilter returns a test for the records that this member must neither keep nor adopt. If its own
// configuration is the outdated one, it adopts them once it has caught up.
func (n *Node) outdatedFilter() func(LaterEpoch) bool {
	stored, current := n.storedServers(), n.currentServers()
	known := n.epochs.list()
	return func(e LaterEpoch) bool {
		return !e.isSettled() && !e.isBackedBy(stored, known) && !e.isBackedBy(current, known)
	}
}

// withoutOutdated returns the records of a peer that this member may adopt.
func (n *Node) withoutOutdated(records []LaterEpoch) []LaterEpoch {
	return slices.DeleteFunc(slices.Clone(records), n.outdatedFilter())
}

func (n *Node) dropOutdatedRecords() {
	if dropped := n.epochs.drop(n.outdatedFilter()); len(dropped) > 0 {
		n.log.Info("later epoch is not at a member's address after all", "epochs", dropped)
		n.saveEpochs()
		n.stateChanged.fire()
	}
}

// confirmRecords confirms the records that the cluster's current configuration backs. It does nothing
// without a leader, and contacts the leader only if there is an unconfirmed record.
func (n *Node) confirmRecords(ctx context.Context) {
	known := n.epochs.list()
	pending := slices.DeleteFunc(slices.Clone(known), LaterEpoch.isSettled)
	if len(pending) == 0 || !n.hasLeader() {
		return
	}

	// After the barrier, the applied configuration includes every change from before these records.
	ctx, cancel := context.WithTimeout(ctx, n.o.quorumRPCTimeout())
	defer cancel()
	if err := n.CatchUp(ctx, window.Linearizable); err != nil {
		n.log.Debug("cannot confirm a later epoch, will retry", "error", err)
		return
	}
	servers := roster.Decode(n.db.Configuration())

	var confirmed []LaterEpoch
	for _, e := range pending {
		if e.isBackedBy(servers, known) {
			e.Confirmed = true
			confirmed = append(confirmed, e)
		}
	}
	if n.epochs.add(confirmed) {
		n.saveEpochs()
		n.stateChanged.fire()
	}
}

// isCopy reports whether the server of a later epoch at a member's address shows no sign of a real restore. In doubt it
// returns false, because undoing a real restore lets two clusters accept values, whereas a copy only needs the operator.
func (n *Node) isCopy(r Hello, member, address string) bool {
	hasMemberID := r.ID == member || roster.Index(n.currentServers(), r.ID) >= 0

	// Any join list may name this cluster, under other host names.
	hasJoinList := len(r.JoinList) > 0

	// A real restore begins by stopping all members, so none of them sees the address change hands.
	return !hasMemberID && !hasJoinList && n.epochs.hasMetMemberAt(address)
}

// undoDepartedCopies makes a leader undo each epoch that has counted as a departed copy in all rounds
// of replies for minCopyAbsence. It returns since when each epoch counts as such, for the next call.
func (n *Node) undoDepartedCopies(replies map[string]Hello, previous map[string]time.Time) map[string]time.Time {
	if n.role() != raft.Leader {
		return nil
	}

	// An epoch may have been found at several addresses. One that is no departed copy keeps it in force.
	records := n.supersedingEpochs()
	inForce := make(map[string]bool)
	for _, e := range records {
		hasLeft := replies[e.Address].History != e.History
		if !e.Confirmed || !e.Outsider || !hasLeft || !n.isMemberBack(e, replies) {
			inForce[e.History] = true
		}
	}

	leftAt := make(map[string]time.Time)
	var undone []LaterEpoch
	for _, e := range records {
		since, known := previous[e.History]
		switch {
		case inForce[e.History]:
		case !known:
			leftAt[e.History] = time.Now()
		case time.Since(since) < minCopyAbsence:
			leftAt[e.History] = since
		default:
			e.Undone, e.Rejoined = true, true
			undone = append(undone, e)
		}
	}

	if n.epochs.add(undone) {
		n.log.Warn("restored copy has left and the member is back, resuming", "epochs", undone)
		n.saveEpochs()
		n.stateChanged.fire()
	}
	return leftAt
}

// isMemberBack reports whether the member of a record is this one, or has replied with the directory that the
// configuration lists. A rival has no such directory, and may join at its address under any ID.
func (n *Node) isMemberBack(e LaterEpoch, replies map[string]Hello) bool {
	servers := n.currentServers()
	isMember := func(r Hello) bool { return roster.Contains(servers, roster.ServerID(r.ID, r.UUID)) }
	if roster.Index(servers, e.Member) < 0 {
		return isMember(replies[e.Address]) || e.Address == n.o.Address
	}
	return e.Member == n.id || slices.ContainsFunc(n.repliesFromOthers(replies), func(r Hello) bool { return r.ID == e.Member && isMember(r) })
}

// isCopyAtFormerAddress reports whether a joining server should ignore the reply r. That is so if a working
// cluster of an earlier epoch has the address in its join list, yet does not count r as its successor. A
// real restore would name that cluster's members in turn.
func isCopyAtFormerAddress(r Hello, replies []Hello) bool {
	return slices.ContainsFunc(replies, func(o Hello) bool {
		isWorking := o.LeaderAddress != "" && !slices.ContainsFunc(o.LaterEpochs, func(e LaterEpoch) bool { return !e.Undone })
		return o.ClusterID == r.ClusterID && o.History < r.History && isWorking &&
			slices.Contains(o.JoinList, r.Address) && !slices.Contains(r.JoinList, o.Address)
	})
}
