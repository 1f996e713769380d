package raftfsm

import (
	"time"

	"github.com/hashicorp/raft"
)

// maxSkew is how far the wall clock of a leader may be off the median of a
// quorum. The log clock does not follow it in any case; but what else on that
// machine reads its clock is wrong, the judging of ages in the server included.
const maxSkew = time.Minute

// skew returns how far this member's wall clock is off the median of a quorum,
// and whose of the others is closest to it. It is false without a quorum of clocks.
func (c *quorumClock) skew(others []string) (own time.Duration, closest string, ok bool) {
	ownMs := c.now().UnixMilli()
	c.mu.Lock()
	defer c.mu.Unlock()
	median, ok := c.median(ownMs, others)
	if !ok {
		return 0, "", false
	}
	return time.Duration(ownMs-median.ms) * time.Millisecond, median.id, true
}

// voterClocks names the samples that count beside this member's own clock.
func (n *Node) voterClocks() []string {
	var others []string
	for _, s := range n.servers() {
		if s.Suffrage == raft.Voter && s.ID != n.server {
			others = append(others, string(s.ID))
		}
	}
	return others
}

// skewOf is how many milliseconds the wall clock of a member is off the median of a
// quorum. It is false where that is not known.
func (n *Node) skewOf(server raft.ServerID) (ms int64, known bool) {
	own, _, quorum := n.clock.skew(n.voterClocks())
	n.clock.mu.Lock()
	defer n.clock.mu.Unlock()
	if server == n.server {
		if quorum {
			return own.Milliseconds(), true
		}
		return n.clock.toldMs, time.Since(n.clock.toldAt) < sampleAge
	}
	sample := n.clock.samples[string(server)]
	since := time.Since(sample.at)
	median := n.clock.now().Add(-own).UnixMilli()
	return sample.wallMs + since.Milliseconds() - median, quorum && since < sampleAge
}

// ClockSkewAt is skewOf by address, for the leader to tell the members.
func (n *Node) ClockSkewAt(address string) (ms int64, known bool) {
	for _, s := range n.servers() {
		if string(s.Address) == address {
			return n.skewOf(s.ID)
		}
	}
	return 0, false
}

// HearClockSkew takes from the leader, which alone hears the clocks of all, how far
// this member's is off. A difference stays true when the message is late; a time does not.
func (n *Node) HearClockSkew(ms int64) {
	n.clock.mu.Lock()
	defer n.clock.mu.Unlock()
	n.clock.toldMs, n.clock.toldAt = ms, time.Now()
}

// guardClock makes a leader whose clock is off refuse values, and hands
// leadership to the voter whose clock is the median.
func (n *Node) guardClock() {
	own, closest, ok := n.clock.skew(n.voterClocks())
	off := ok && own.Abs() > maxSkew
	if n.members.setSkewed(off) {
		n.log.Warn("wall clock of the leader against the median of a quorum", "skew", own, "refuses_values", off)
	}
	if !off || closest == "" {
		return
	}
	id, _ := splitServerID(raft.ServerID(closest))
	if n.needsUpgrade(raft.ServerID(closest)) {
		id = "" // it cannot lead, so try any other
	}
	n.handOver(id)
}

func (t *memberTable) clockSkewed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.skewed
}

func (t *memberTable) setSkewed(skewed bool) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changed = t.skewed != skewed
	t.skewed = skewed
	return changed
}
