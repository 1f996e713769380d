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

// skewFromMedian returns the offset of the local wall clock from the median of a quorum, and the ID
// of the voter with the median clock ("" for this member). ok is false without samples from a
// quorum.
func (c *quorumClock) skewFromMedian(others []string) (own time.Duration, closest string, ok bool) {
	ownMs := c.now().UnixMilli()
	c.mu.Lock()
	defer c.mu.Unlock()
	median, ok := c.medianWallClock(ownMs, others)
	if !ok {
		return 0, "", false
	}
	return time.Duration(ownMs-median.unixMs) * time.Millisecond, median.id, true
}

// otherVoterIDs returns the server IDs of the other voters, whose clocks count towards the median.
func (n *Node) otherVoterIDs() []string {
	var others []string
	for _, s := range n.currentServers() {
		if s.Suffrage == raft.Voter && s.ID != n.localID {
			others = append(others, string(s.ID))
		}
	}
	return others
}

// clockSkewMsOf returns the offset in milliseconds of a member's wall clock from the median of a
// quorum, and whether it is known.
func (n *Node) clockSkewMsOf(server raft.ServerID) (ms int64, known bool) {
	own, _, quorum := n.clock.skewFromMedian(n.otherVoterIDs())
	n.clock.mu.Lock()
	defer n.clock.mu.Unlock()
	if server == n.localID {
		if quorum {
			return own.Milliseconds(), true
		}
		return n.clock.reportedSkewMs, time.Since(n.clock.skewReportedAt) < maxHealthSampleAge
	}
	sample := n.clock.samplesByMember[string(server)]
	since := time.Since(sample.sampledAt)
	median := n.clock.now().Add(-own).UnixMilli()
	return sample.wallMs + since.Milliseconds() - median, quorum && since < maxHealthSampleAge
}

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
func (n *Node) HearClockSkew(ms int64) {
	n.clock.mu.Lock()
	defer n.clock.mu.Unlock()
	n.clock.reportedSkewMs, n.clock.skewReportedAt = ms, time.Now()
}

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
