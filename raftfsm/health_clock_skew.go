package raftfsm

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// maxLeaderClockSkew is how far a leader's wall clock may deviate from the median wall clock of a
// quorum. The limit is needed because the server uses the leader's wall clock, for example to check
// the age of values. The log clock itself is unaffected by skew.
const maxLeaderClockSkew = time.Minute

// ClockSkewAt returns the clock skew of the member at address, and whether it is known. The leader
// sends the result to that member; see HearClockSkew.
func (n *Node) ClockSkewAt(address string) (ms int64, known bool) {
	for _, s := range n.currentServers() {
		if string(s.Address) == address {
			return n.clockSkewMsOf(s.ID)
		}
	}
	return 0, false
}

// HearClockSkew records how far this member's wall clock is from the median of a quorum, as
// measured by the leader. The leader sends an offset rather than a time, because an offset stays
// correct if the message is delayed.
func (n *Node) HearClockSkew(ms int64) { n.clock.recordReportedSkew(ms) }

// checkClockSkew runs on the leader. If the leader's wall clock is more than maxLeaderClockSkew off the
// median, the leader rejects writes and transfers leadership to the voter with the median clock.
func (n *Node) checkClockSkew() {
	own, closest, ok := n.clock.skewFromMedian(n.otherVoterIDs())
	off := ok && own.Abs() > maxLeaderClockSkew
	if n.memberHealth.setClockSkewed(off) {
		n.log.Warn("leader's clock skew crossed the limit", "skew", own, "refuses_values", off)
	}
	if !off || closest == "" {
		return
	}
	id := roster.MemberID(raft.ServerID(closest))
	if n.needsUpgrade(raft.ServerID(closest)) {
		id = "" // the voter with the median clock is too old to lead, so try any other voter
	}
	n.tryLeadershipTransfer(id)
}

func (t *memberHealthTable) isClockSkewed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.clockSkewed
}

func (t *memberHealthTable) setClockSkewed(skewed bool) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changed = t.clockSkewed != skewed
	t.clockSkewed = skewed
	return changed
}

// ClockSettled reports, on the leader, whether the log clock has caught up with the wall clocks of
// a quorum. Right after an outage, the log clock may still show the time at which the outage began.
// Current values would then appear to be from the future.
func (n *Node) ClockSettled() bool {
	_, term := n.db.Applied()
	return term == n.raft.CurrentTerm() && n.clock.hasCaughtUpWithQuorum(n.db.ClockMs())
}
