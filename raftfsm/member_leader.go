package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// maxPromotionLag is how many log entries a non-voter may lag behind the commit index and still be
// promoted to voter. A smaller lag might never be reached under load.
const maxPromotionLag = 64

// observeRaft turns Raft's observations of role, leader and peers into notifications on n.stateChanged.
func (n *Node) observeRaft() {
	seen := make(chan raft.Observation, 64)
	observer := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		n.counters.observe(o.Data)
		switch o.Data.(type) {
		case raft.RaftState, raft.LeaderObservation, raft.PeerObservation:
			return true
		}
		return false
	})
	n.raft.RegisterObserver(observer)
	defer n.raft.DeregisterObserver(observer)
	for {
		changed := n.stateChanged.wait()
		n.signalIfReady()
		select {
		case o := <-seen:
			if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID != "" {
				n.log.Info("leader", "id", roster.MemberID(l.LeaderID), "address", string(l.LeaderAddr), "term", n.raft.CurrentTerm())
			}
			n.proposer.NotifyLeadershipChange()
			n.stateChanged.fire()
		case <-changed:
		case <-n.ctx.Done():
			return
		}
	}
}

// onApplied is called by the state machine after it has applied entries.
func (n *Node) onApplied(configuration bool) {
	n.shim.PushCommitIndex()
	_, term := n.db.Applied()
	initialised := n.isInitialised()
	if term != n.lastSeenAppliedTerm || initialised != n.wasClusterInitialised || configuration {
		n.lastSeenAppliedTerm, n.wasClusterInitialised = term, initialised
		n.stateChanged.fire()
	}
}

// monitorMembers runs the periodic health checks. The leader polls the members' clocks, disks and
// lag, and acts on the results; see runLeaderChecks. A member that has no leader polls too, but
// only to report the results in its status.
func (n *Node) monitorMembers() {
	type raftRole struct {
		isLeader, hasNoLeader bool
		term                  uint64 // current term if this member is the leader, otherwise 0
	}
	var last raftRole
	for {
		changed := n.stateChanged.wait()
		// Check readiness here too, because Raft sends no observation when it adopts the
		// configuration of an installed snapshot.
		n.signalIfReady()
		wait := healthCheckInterval
		now := raftRole{hasNoLeader: !n.hasLeader()}
		if n.raft.State() == raft.Leader {
			now = raftRole{isLeader: true, term: n.raft.CurrentTerm()}
		}
		if now != last {
			n.memberHealth.reset() // responses from before the role change are stale
			last = now
		}
		if now.isLeader && n.runLeaderChecks() {
			wait = catchUpCheckInterval
		}
		if now.hasNoLeader {
			n.pollMembers(n.currentServers()) // lets Status explain why there is no leader
		}
		if n.pause(n.ctx, wait, changed) != nil {
			return
		}
	}
}

// runLeaderChecks polls the members, checks disks and clocks, and promotes non-voters that have caught
// up. It reports whether a member is still catching up.
func (n *Node) runLeaderChecks() (catchingUp bool) {
	if err := n.commitAddresses(); err != nil && n.ctx.Err() == nil {
		n.log.Info("new addresses not stored, will retry", "error", err)
	}
	servers := n.currentServers()
	commit := n.raft.CommitIndex()
	n.memberHealth.recordCommitIndex(commit)
	n.pollMembers(servers)
	if !n.ClockSettled() {
		// commit an entry, so that the log clock follows the wall clocks that the members have just
		// reported
		n.proposer.RequestTick()
	}
	n.checkDiskSpace(servers)
	n.checkDiskLatency(servers)
	n.checkClockSkew()
	if err := n.promoteNonvoter(commit); err != nil && n.ctx.Err() == nil {
		n.log.Debug("promotion failed, will retry", "error", err)
	}
	return slices.ContainsFunc(servers, n.isAwaitingPromotion)
}

// promoteNonvoter promotes a non-voter that has caught up with the given commit index, if there is
// one.
//
// A member votes only for the voters of the last configuration in its own log. A non-voter must
// therefore have applied the latest configuration. Otherwise the next election could need the vote
// of a member that knows none of the candidates, and that only a leader could bring up to date.
func (n *Node) promoteNonvoter(commit uint64) error {
	isCaughtUp := func(s raft.Server) bool {
		h, responding := n.memberHealth.healthOf(s.ID)
		return n.isAwaitingPromotion(s) && responding &&
			h.AppliedIndex >= n.db.ConfigurationIndex() && h.AppliedIndex+maxPromotionLag >= commit
	}
	if !slices.ContainsFunc(n.currentServers(), isCaughtUp) {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, readDeadline)
	defer cancel()
	// Choose the member under the lock, because AddVoter would undo a concurrent removal.
	unlock, err := n.lockMembershipChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	servers := n.currentServers()
	i := slices.IndexFunc(servers, isCaughtUp)
	if i < 0 {
		return nil
	}
	return n.changeMembership(ctx, func() raft.Future { return n.raft.AddVoter(servers[i].ID, servers[i].Address, 0, peerTimeout) })
}

func (n *Node) isAwaitingPromotion(s raft.Server) bool {
	return s.Suffrage == raft.Nonvoter && !n.needsUpgrade(s.ID)
}

// tryLeadershipTransfer transfers leadership away from a leader with a bad disk or clock. It only
// logs a failure, because the next round of health checks retries.
func (n *Node) tryLeadershipTransfer(id string) {
	if err := n.Transfer(n.ctx, id); err != nil && n.ctx.Err() == nil {
		n.log.Warn("leadership transfer failed, will retry", "to", id, "error", err)
	}
}

// pollMembers sends a health check to all other members concurrently. It records the responses in
// n.memberHealth and also returns them.
func (n *Node) pollMembers(servers []raft.Server) map[raft.ServerID]Heartbeat {
	if n.o.Peers == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	return pollOthers(&n.clusterView, servers, func(s raft.Server) (Heartbeat, bool) {
		sentAt := time.Now()
		h, err := n.fetchHeartbeat(ctx, s)
		switch {
		case errors.Is(err, errWrongDataDir):
			n.memberHealth.recordHealthCheck(s.ID, peerHealth{lastResponseAt: time.Now(), hasWrongDataDir: true})
			return h, false
		case err != nil:
			n.log.Debug("heartbeat request failed", "id", roster.MemberID(s.ID), "answered", h.ID, "error", err)
			n.memberHealth.recordMissedHealthCheck(s.ID)
			return h, false
		}
		roundTrip := time.Since(sentAt)
		n.memberHealth.recordHealthCheck(s.ID, peerHealth{Heartbeat: h, lastResponseAt: sentAt.Add(roundTrip / 2), roundTrip: roundTrip})
		n.clock.addSample(string(s.ID), h.WallMs, sentAt)
		if n.raft.State() == raft.Leader && h.History == n.Identity().History &&
			(n.divergence.checkPeerDiverged(s.ID, h.Committed) || n.checkPeerAheadOfLeader(ctx, s.ID, h.AppliedIndex)) {
			// The member's log has diverged. Send it a Hello, which makes it compare its log
			// with the leader's and stop.
			me := n.newHello()
			me.Committed = n.divergence.fingerprintAt(h.Committed.Index)
			if _, err := n.o.Peers.Hello(ctx, string(s.Address), me); err != nil {
				// The next health check sends the Hello again.
				n.log.Debug("hello request failed", "address", string(s.Address), "error", err)
			}
		}
		return h, true
	})
}

// checkPeerAheadOfLeader reports whether a peer has applied more entries than this leader has in
// its log. Such a peer is marked as diverged. Before that, the leader confirms that it still leads,
// because it is normal for a deposed leader to lack entries.
func (n *Node) checkPeerAheadOfLeader(ctx context.Context, server raft.ServerID, applied uint64) bool {
	term, last := n.raft.CurrentTerm(), n.raft.LastIndex()
	if applied <= last {
		return false
	}
	if r, err := n.ReadIndex(ctx); err != nil || r.Term != term {
		return false
	}
	id := roster.MemberID(server)
	n.divergence.markDiverged(server, fmt.Sprintf("%s has applied entry %d, but the log of the leader %s ends at %d", id, applied, n.id, last))
	return true
}
