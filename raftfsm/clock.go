package raftfsm

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// maxHealthSampleAge is how long a member's health check response and clock sample remain valid.
const maxHealthSampleAge = 5 * healthCheckInterval

const (
	// minAgreeingVoters voters must be within clockAgreement of the median until senders go by it. Fewer would be
	// too weak a majority against one sender.
	minAgreeingVoters = 3
	clockAgreement    = 5 * time.Second
)

// quorumClock provides the time that a leader writes into entries: the median wall clock of a
// quorum. The other members report their clocks in health checks. The leader extrapolates these
// samples with its monotonic clock, so a jump of its own wall clock does not affect them.
//
// Without samples from a quorum, at the start of a term or while health checks fail, the log clock
// advances from its last value at the rate of the monotonic clock.
type quorumClock struct {
	now func() time.Time // wall clock of this member

	mu              sync.Mutex // guards the fields below
	samplesByMember map[string]clockSample
	reportedSkewMs  int64     // skew of this member's clock, as reported by the leader
	skewReportedAt  time.Time // time at which reportedSkewMs was received
	lastLogClockMs  int64     // last computed log clock; lastLogClockAt is the local time of that computation
	lastLogClockAt  time.Time
	// median wall clock of a quorum, as first computed in this term; 0 until a quorum has reported
	// its clocks
	firstMedianMs int64
}

type clockSample struct {
	wallMs    int64
	sampledAt time.Time // local time halfway through the RPC that fetched wallMs
}

func newQuorumClock(now func() time.Time) *quorumClock {
	return &quorumClock{now: now, samplesByMember: make(map[string]clockSample)}
}

// reset restarts the log clock at the time ms. It keeps the samples of the other members' clocks. A
// new leader calls reset for its first entry, and may have received samples before that.
func (c *quorumClock) reset(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastLogClockMs, c.lastLogClockAt, c.firstMedianMs = ms, time.Now(), 0
}

// hasCaughtUpWithQuorum reports whether the log clock logMs has reached firstMedianMs, the median
// wall clock of a quorum as first measured in this term.
func (c *quorumClock) hasCaughtUpWithQuorum(logMs int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.firstMedianMs != 0 && logMs >= c.firstMedianMs
}

// addSample records the wall clock of another member, from an RPC that was sent at sentAt and has
// just returned.
func (c *quorumClock) addSample(id string, wallMs int64, sentAt time.Time) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.samplesByMember[id] = clockSample{wallMs: wallMs, sampledAt: sentAt.Add(now.Sub(sentAt) / 2)}
}

func (c *quorumClock) forget(isFormer func(raft.ServerID) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.samplesByMember, func(id string, _ clockSample) bool { return isFormer(raft.ServerID(id)) })
}

// memberWallClock is the estimated current time on one member.
type memberWallClock struct {
	id     string // server ID; empty for the local member
	unixMs int64
}

// listWallClocks returns the local clock, own, and the clocks of the other voters that have a fresh sample. The
// caller holds c.mu.
func (c *quorumClock) listWallClocks(own int64, others []string) []memberWallClock {
	now := time.Now()
	clocks := []memberWallClock{{unixMs: own}}
	for _, id := range others {
		if s, ok := c.samplesByMember[id]; ok && now.Sub(s.sampledAt) < maxHealthSampleAge {
			clocks = append(clocks, memberWallClock{id, s.wallMs + now.Sub(s.sampledAt).Milliseconds()})
		}
	}
	return clocks
}

// medianWallClock returns the median of listWallClocks. It returns false without fresh samples from a quorum.
// The caller holds c.mu.
func (c *quorumClock) medianWallClock(own int64, others []string) (memberWallClock, bool) {
	clocks := c.listWallClocks(own, others)
	if len(clocks) < (len(others)+1)/2+1 {
		return memberWallClock{}, false
	}
	slices.SortFunc(clocks, func(a, b memberWallClock) int {
		return cmp.Or(cmp.Compare(a.unixMs, b.unixMs), cmp.Compare(a.id, b.id))
	})
	// With an even number of clocks, use the lower of the two middle values, so that one fast clock
	// cannot advance the log clock. The median is also always a real member's clock, so that member
	// has no skew and can stay leader.
	return clocks[(len(clocks)-1)/2], true
}

// agreedMs returns the median clock of a quorum, and whether at least minAgreeingVoters are close to it.
func (c *quorumClock) agreedMs(others []string) (int64, bool) {
	own := c.now().UnixMilli()
	c.mu.Lock()
	defer c.mu.Unlock()

	median, ok := c.medianWallClock(own, others)
	agreeing := slices.DeleteFunc(c.listWallClocks(own, others), func(m memberWallClock) bool {
		return max(m.unixMs-median.unixMs, median.unixMs-m.unixMs) > clockAgreement.Milliseconds()
	})
	return median.unixMs, ok && len(agreeing) >= minAgreeingVoters
}

// nowMs returns the time to write into the next log entry. The result is at least logMs, the
// current log clock. The argument others lists the server IDs of the other voters.
func (c *quorumClock) nowMs(others []string, logMs int64) int64 {
	own := c.now().UnixMilli()
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	ms := c.lastLogClockMs + now.Sub(c.lastLogClockAt).Milliseconds()
	if median, ok := c.medianWallClock(own, others); ok {
		ms = median.unixMs
		if c.firstMedianMs == 0 {
			c.firstMedianMs = ms
		}
	}
	ms = max(ms, logMs)
	c.lastLogClockMs, c.lastLogClockAt = ms, now
	return ms
}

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

// skewMsOf returns the offset of a member's wall clock from the median of a quorum, and whether it is
// known. An empty id stands for this member.
func (c *quorumClock) skewMsOf(id string, others []string) (ms int64, known bool) {
	own, _, quorum := c.skewFromMedian(others)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case id == "" && quorum:
		return own.Milliseconds(), true
	case id == "":
		return c.reportedSkewMs, time.Since(c.skewReportedAt) < maxHealthSampleAge
	}
	sample := c.samplesByMember[id]
	since := time.Since(sample.sampledAt)
	median := c.now().Add(-own).UnixMilli()
	return sample.wallMs + since.Milliseconds() - median, quorum && since < maxHealthSampleAge
}

func (c *quorumClock) recordReportedSkew(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reportedSkewMs, c.skewReportedAt = ms, time.Now()
}
