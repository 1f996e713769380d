package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// memberHealthTable holds the results of this member's health checks of its peers.
type memberHealthTable struct {
	mu                 sync.Mutex // guards the fields below
	healthByID         map[raft.ServerID]peerHealth
	commitIndexHistory []commitIndexSample      // recent commit indices of this term, oldest first
	lowDiskMessages    map[raft.ServerID]string // voters that are low on disk space, with a description of the shortage
	diskFullErr        error                    // error for writes while no quorum has disk space; otherwise nil
	clockSkewed        bool                     // this leader's wall clock is more than maxLeaderClockSkew off the median
}

// peerHealth holds a member's last response to a health check, and counts the checks that have
// failed since.
type peerHealth struct {
	Heartbeat
	lastResponseAt   time.Time     // local time halfway through the last successful health check; zero before the first
	roundTrip        time.Duration // smoothed round-trip time; see memberHealthTable.recordHealthCheck
	missedCheckCount int           // number of consecutive failed health checks
	firstMissAt      time.Time     // time of the first of the consecutive failed checks
	hasWrongDataDir  bool          // the member responds, but not from the data directory with which it joined
}

// maxMissedChecks is the number of consecutive health checks that a member may miss, since a single
// check can time out on a busy machine.
const maxMissedChecks = 1

// isResponding reports whether the member has responded recently, with the expected data directory.
func (h *peerHealth) isResponding() bool {
	age := time.Since(h.lastResponseAt)
	return !h.hasWrongDataDir && age < maxHealthSampleAge && (h.missedCheckCount <= maxMissedChecks || age < healthCheckInterval)
}

// isUnreachable reports whether the member has missed enough health checks for an alarm. Checks are
// frequent after an election, so the failures must also have lasted for a minimum time.
func (h *peerHealth) isUnreachable() bool {
	return !h.isResponding() && h.missedCheckCount > maxMissedChecks && time.Since(h.firstMissAt) >= healthCheckInterval/2
}

// recordHealthCheck records a successful health check. The stored round-trip time grows by at most
// 50 % per check, so that one slow response from a busy machine is not mistaken for high network
// latency.
func (t *memberHealthTable) recordHealthCheck(id raft.ServerID, h peerHealth) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.healthByID == nil {
		t.healthByID = make(map[raft.ServerID]peerHealth)
	}
	h.roundTrip = min(h.roundTrip, max(t.healthByID[id].roundTrip, time.Millisecond)*3/2)
	t.healthByID[id] = h
}

// recordMissedHealthCheck counts a failed health check.
func (t *memberHealthTable) recordMissedHealthCheck(id raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.healthByID == nil {
		t.healthByID = make(map[raft.ServerID]peerHealth)
	}
	h := t.healthByID[id]
	if h.missedCheckCount++; h.missedCheckCount == 1 {
		h.firstMissAt = time.Now()
	}
	t.healthByID[id] = h
}

// healthOf returns the health of a member, and whether it is responding.
func (t *memberHealthTable) healthOf(id raft.ServerID) (peerHealth, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.healthByID[id]
	return h, h.isResponding()
}

func (t *memberHealthTable) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, h := range t.healthByID {
		// Keep the round-trip time, because a long round trip may be the cause of frequent leader
		// changes.
		t.healthByID[id] = peerHealth{roundTrip: h.roundTrip}
	}
	t.commitIndexHistory, t.lowDiskMessages, t.diskFullErr, t.clockSkewed = nil, nil, nil, false
}

// isUnreachable reports whether a server fails this member's health checks.
func (n *Node) isUnreachable(s raft.Server) bool {
	h, _ := n.memberHealth.healthOf(s.ID)
	return h.isUnreachable()
}

// hasEmptyDataDir reports whether the directory has no log and is not bound to a cluster.
func (n *Node) hasEmptyDataDir() bool {
	return n.raft.LastIndex() == 0 && n.ClusterID() == ""
}

// HandleHello responds to another member's Hello.
func (n *Node) HandleHello(h Hello) Hello {
	me := n.newHello()
	// If the Hello comes from a leader and this directory is empty, an operator has run "dmt join"
	// for this server. Remember the leader, in order to send it a join request.
	if h.ClusterID != "" && h.LeaderAddress == h.Address && me.Empty {
		n.leaderAddressToJoin.Store(&h.Address)
	}
	if h.ClusterID == "" || h.ClusterID != me.ClusterID {
		return me
	}
	n.recordPeerAddress(h)
	// A Hello from the leader may mean that this member's log has diverged. Remember the leader's
	// address, so that the next eviction check compares the two logs.
	if h.LeaderAddress == h.Address {
		n.possiblyDivergedLeader.Store(&h.Address)
	}
	if h.History == me.History && h.Committed.Index > 0 {
		me.Differs = n.divergence.checkPeerDiverged(roster.ServerID(h.ID, h.UUID), h.Committed)
		me.Committed = n.divergence.fingerprintAt(h.Committed.Index)
	}
	return me
}

// newHello returns the Hello that describes this member.
func (n *Node) newHello() Hello {
	addr, _ := n.raft.LeaderWithID()
	applied, _ := n.db.Applied()
	return Hello{
		History: n.Identity().History, Life: n.incarnation, Committed: n.divergence.fingerprintAt(math.MaxUint64), HoldsData: applied > 0 || n.raft.LastIndex() > 0,
		ID: n.id, UUID: n.uuid, Address: n.o.Address,
		ClusterID: n.ClusterID(), Empty: n.hasEmptyDataDir(), LeaderAddress: string(addr),
		JoinList: n.o.Join, BootstrapExpect: n.o.BootstrapExpect, Precision: n.o.Precision,
	}
}

// HandleHeartbeat responds to a health check.
func (n *Node) HandleHeartbeat() Heartbeat {
	applied, _ := n.db.Applied()
	return Heartbeat{
		ID: n.id, WallMs: n.o.Now().UnixMilli(), FreeDiskBytes: n.o.freeDiskBytes(n.dir),
		AppliedIndex: applied, Version: n.o.Version, DiskStalled: n.logStore.IsAppendStalled(), Formats: n.reportedFormats(),
		MinFreeDisk: n.requiredFreeDiskBytes(), AppendTakes: n.logStore.AppendLatency(),
		UUID: n.uuid, History: n.Identity().History, Life: n.incarnation, Committed: n.divergence.fingerprintAt(math.MaxUint64),
	}
}

// changeMembership commits one change of membership.
func (n *Node) changeMembership(ctx context.Context, start func() raft.Future) error {
	err := n.awaitFuture(ctx, start)
	n.stateChanged.fire()
	return n.membershipError(ctx, err)
}

func (n *Node) membershipError(ctx context.Context, err error) error {
	switch {
	case err == nil, errors.Is(err, ErrClosed):
		return err
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return n.notLeaderError()
	case errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrEnqueueTimeout), ctx.Err() != nil:
		return fmt.Errorf("%w: change of membership: %w", ErrNoLeader, err)
	default:
		return fmt.Errorf("raftfsm: change of membership: %w", err)
	}
}

// Remove removes a member from the cluster. It returns ErrQuorum if too few of the remaining voters
// are reachable. Followers return a NotLeaderError. A leader that removes itself stays leader until
// the change is committed.
func (n *Node) Remove(ctx context.Context, id string) error {
	if n.raft.State() != raft.Leader {
		return n.notLeaderError()
	}
	var target raft.ServerID
	voters, reachable := 0, 0
	servers := n.currentServers()
	responded := n.pollMembers(servers)
	for _, s := range servers {
		if roster.MemberID(s.ID) == id {
			target = s.ID
			continue
		}
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if _, ok := responded[s.ID]; ok && !n.needsUpgrade(s.ID) || s.ID == n.localID {
			reachable++
		}
	}
	switch {
	case target == "":
		return n.checkAlreadyRemoved(ctx, id)
	case reachable < voters/2+1 || voters == 0:
		return fmt.Errorf("%w: %d of the %d remaining voters respond and can store log entries", ErrQuorum, reachable, voters)
	case target == n.localID:
		defer n.prepareStepDown(ctx)()
	}
	// Take the lock, or a concurrent change of the member's address could undo the removal.
	unlock, err := n.lockMembershipChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	n.log.Info("removing member", "id", id)
	return n.changeMembership(ctx, func() raft.Future { return n.raft.RemoveServer(target, 0, peerTimeout) })
}

// checkAlreadyRemoved handles a request to remove a member that is not in the configuration. It
// returns nil if an earlier attempt of the same request removed the member. Otherwise it returns
// ErrUnknownMember. Before deciding, it waits until any pending removal of the member is applied.
func (n *Node) checkAlreadyRemoved(ctx context.Context, id string) error {
	for {
		changed := n.stateChanged.wait()
		switch {
		case n.raft.State() != raft.Leader:
			return n.notLeaderError()
		case roster.Index(roster.Decode(n.db.Configuration()), id) >= 0:
		case n.commandCache.isRetryOfAppliedCommand(ctx, removeMemberCacheKey(id)):
			return nil
		default:
			return fmt.Errorf("%w: %q", ErrUnknownMember, id)
		}
		if err := n.pause(ctx, noTimeout, changed); err != nil {
			return noLeaderUnlessClosed(err)
		}
	}
}

// Members returns the members in the latest configuration, sorted by ID.
func (n *Node) Members() []Member {
	_, leader := n.raft.LeaderWithID()
	var list []Member
	for _, s := range n.currentServers() {
		m := roster.Describe(s)
		m.Leader = s.ID == leader
		h, ok := n.memberHealth.healthOf(s.ID)
		if s.ID == n.localID {
			h.Heartbeat, ok = n.HandleHeartbeat(), true
		}
		if ok {
			m.AppliedIndex, m.Reachable, m.FreeDiskBytes, m.Version = h.AppliedIndex, true, h.FreeDiskBytes, h.Version
			m.Formats = h.Formats
			if ms, known := n.clockSkewMsOf(s.ID); known {
				m.ClockSkewMs, m.ClockKnown = ms, true
			}
		}
		list = append(list, m)
	}
	slices.SortFunc(list, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return list
}
