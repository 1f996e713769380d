package raftfsm

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Heartbeats keep a leader in office even if none of its entries arrive, as on a link that drops
// large packets. So the leader watches its own progress. It is stalled while it has entries in its
// log, and applies none.
//
// A stalled leader raises an alarm. If a quorum could do better without it, it also yields: it falls
// silent, so that the others hold an election. A leadership transfer would fail, because it needs
// the target to have the whole log.

const (
	alarmCommitStalled = "commit_stalled"

	progressCheckInterval = time.Second

	// commitStallLimit is how long a leader may be stalled. It exceeds Raft's longest back-off of 10 s,
	// so that a follower which has just recovered gets a request in time. A larger value prolongs the outage.
	commitStallLimit = 15 * time.Second

	// applyStallLimit replaces commitStallLimit as the time to yield if only the leader's own state
	// machine is stuck. A smaller value mistakes a long flush or compaction for a fault.
	applyStallLimit = time.Minute

	// An election does not help if all links are bad. So each time a member yields, it waits
	// yieldBackoffFactor times longer the next time, up to maxYieldDelay. It starts afresh after
	// yieldMemory without yielding. Larger values mean fewer useless elections, but tolerate a
	// returning fault for longer.
	yieldBackoffFactor = 4
	maxYieldDelay      = 16 * time.Minute
	yieldMemory        = time.Hour

	// yieldElectionTimeouts is the length of the silence, in election timeouts. The silent member has
	// the longest log, so it would win an election that is still open afterwards.
	yieldElectionTimeouts = 10

	// yieldAlarmDuration is how long the alarm outlasts a yield. It covers the time until the next
	// leader finds itself stalled too.
	yieldAlarmDuration = 2 * commitStallLimit
)

// stallTracker measures how long a leader is stalled, and limits how often it yields. It counts
// checks instead of reading the clock, so that a pause of the process is not a stall.
type stallTracker struct {
	mu           sync.Mutex // guards the fields below
	last         progressSample
	stalledFor   time.Duration
	unexcusedFor time.Duration // the end of stalledFor in which the followers were not busy
	yieldDelay   time.Duration // time for which the next stall is tolerated after a recent yield
	yieldedAt    time.Time
	silentUntil  time.Time
}

// progressSample is the result of one check. It is zero unless the member leads and has entries to apply.
type progressSample struct{ term, appliedIndex uint64 }

// record adds a check, and returns for how long the leader has been stalled without an excuse.
func (t *stallTracker) record(now progressSample, areFollowersBusy bool) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.stalledFor += progressCheckInterval
	t.unexcusedFor += progressCheckInterval
	if now != t.last || now == (progressSample{}) {
		t.last = now
		t.stalledFor, t.unexcusedFor = 0, 0
	}
	if areFollowersBusy {
		t.unexcusedFor = 0
	}
	return t.unexcusedFor
}

// tryYield begins a silence of the given length, unless the member has yielded too recently.
func (t *stallTracker) tryYield(silence time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if time.Since(t.yieldedAt) > yieldMemory {
		t.yieldDelay = commitStallLimit
	}
	if t.unexcusedFor < t.yieldDelay {
		return false
	}

	t.yieldDelay = min(t.yieldDelay*yieldBackoffFactor, maxYieldDelay)
	t.unexcusedFor = 0
	t.yieldedAt = time.Now()
	t.silentUntil = t.yieldedAt.Add(silence)
	return true
}

// restartSilence makes a current silence last for the given time from now on.
func (t *stallTracker) restartSilence(silence time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); now.Before(t.silentUntil) {
		t.silentUntil = now.Add(silence)
	}
}

func (t *stallTracker) isSilent() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Now().Before(t.silentUntil)
}

func (t *stallTracker) isStalled() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stalledFor >= commitStallLimit
}

// alarms returns the alarm about a current or recent stall of the named member.
func (t *stallTracker) alarms(member string) []Alarm {
	t.mu.Lock()
	defer t.mu.Unlock()

	var state string
	switch {
	case t.stalledFor >= commitStallLimit:
		state = fmt.Sprintf("leads, but has completed no write for %v", t.stalledFor)
	case time.Since(t.yieldedAt) < yieldAlarmDuration:
		state = "gave up its leadership, because it could complete no write"
	default:
		return nil
	}
	const advice = "check the members' disks, and that large packets pass between them (MTU)"
	return []Alarm{{alarmCommitStalled, member + " " + state + ": " + advice}}
}

// SlowReplicationAt returns when log entries or a snapshot last advanced over a link that takes long to carry
// them. Writes that wait meanwhile are not stuck. It returns the zero time on a leader with nothing to commit.
func (n *Node) SlowReplicationAt() time.Time {
	if n.streamLayer == nil || n.raft.State() == raft.Leader && n.raft.CommitIndex() >= n.raft.LastIndex() {
		return time.Time{}
	}
	return n.streamLayer.SlowTransferAt()
}

// checkLeaderProgress runs every progressCheckInterval, and makes a stalled leader yield.
func (n *Node) checkLeaderProgress() {
	applied := n.logStore.Committed() // unlike storage, the log responds while the state machine hangs
	if !n.IsLeader() || n.raft.LastIndex() <= applied {
		n.stall.record(progressSample{}, false)
		return
	}

	term := n.raft.CurrentTerm()
	var idle, cutOff, ahead int
	for _, s := range n.otherVoters() {
		// A bad link may fail the health checks too, so use the last response whatever its age.
		h, _ := n.memberHealth.healthOf(s.ID)
		if n.isBusy(s.ID, term, h.Heartbeat) {
			continue
		}
		idle++

		switch link := n.shim.Link(s.ID); {
		case link.HeartbeatFailed:
		case link.AppendFailed:
			cutOff++
		case h.AppliedIndex > applied:
			ahead++
		}
	}

	// After a failed append, a follower looks cut off until the whole retry has arrived.
	isTransferring := time.Since(n.SlowReplicationAt()) < progressCheckInterval

	quorum := len(n.voters())/2 + 1
	stalledFor := n.stall.record(progressSample{term, applied}, idle < quorum || isTransferring)
	couldDoBetter := cutOff >= quorum || ahead >= quorum && stalledFor >= applyStallLimit
	if couldDoBetter && n.stall.tryYield(yieldElectionTimeouts*n.o.electionTimeout()) {
		n.log.Warn("leader makes no progress, and yields", "for", stalledFor, "applied_index", applied, "followers_cut_off", cutOff)
	}
}

// isBusy reports whether a follower delays new entries itself, because it waits for its disk or its
// state machine. It would do so under any leader.
func (n *Node) isBusy(follower raft.ServerID, term uint64, h Heartbeat) bool {
	stored := n.shim.MatchIndex(follower, term)
	return h.DiskStalled || n.logStore.BackpressureIndex(h.AppliedIndex, stored, n.o.maxUnappliedBytes) > 0
}
