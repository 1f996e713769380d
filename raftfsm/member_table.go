package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// memberTable is what the leader heard from the others.
type memberTable struct {
	mu      sync.Mutex // guards the five below
	heard   map[raft.ServerID]memberHeard
	commits []commitMark             // of this term, oldest first
	short   map[raft.ServerID]string // voters that are short of disk, and by how much
	full    error                    // why values are refused; nil when they are not
	skewed  bool                     // the clock of this leader is off
}

// memberHeard is the last answer of a member, and what became of the questions since.
type memberHeard struct {
	Heartbeat
	at       time.Time     // by time.Now, halfway through the question; zero before the first answer
	trip     time.Duration // to the member and back, see set
	missed   int           // questions without an answer since
	missedAt time.Time     // of the first of these
	stranger bool          // another directory answers under the id of the member
}

// missedMost is how many questions in a row a member may leave without an answer: one
// can be lost on a busy machine.
const missedMost = 1

// answers says whether the member is there.
func (h *memberHeard) answers() bool {
	age := time.Since(h.at)
	return !h.stranger && age < sampleAge && (h.missed <= missedMost || age < heartbeatEvery)
}

// unreachable reports whether the member has missed enough health checks for an alarm.
// Checks follow each other closely after an election, so the misses must also last.
func (h *memberHeard) unreachable() bool {
	return !h.answers() && h.missed > missedMost && time.Since(h.missedAt) >= heartbeatEvery/2
}

// set notes an answer. One that takes long may come from a busy machine, many in a row
// come a long way: so the round trip grows by half with each of them at most.
func (t *memberTable) set(id raft.ServerID, h memberHeard) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.heard == nil {
		t.heard = make(map[raft.ServerID]memberHeard)
	}
	h.trip = min(h.trip, max(t.heard[id].trip, time.Millisecond)*3/2)
	t.heard[id] = h
}

// miss counts a question without an answer.
func (t *memberTable) miss(id raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.heard == nil {
		t.heard = make(map[raft.ServerID]memberHeard)
	}
	h := t.heard[id]
	if h.missed++; h.missed == 1 {
		h.missedAt = time.Now()
	}
	t.heard[id] = h
}

// get returns the last answer of a member, and whether the member is there.
func (t *memberTable) get(id raft.ServerID) (memberHeard, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.heard[id]
	return h, h.answers()
}

func (t *memberTable) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, h := range t.heard {
		t.heard[id] = memberHeard{trip: h.trip} // where leaders do not last, it is the reason
	}
	t.commits, t.short, t.full, t.skewed = nil, nil, nil, false
}

// isUnreachable reports whether a server fails this member's health checks.
func (n *Node) isUnreachable(s raft.Server) bool {
	h, _ := n.members.get(s.ID)
	return h.unreachable()
}

// servers is storedServers with the current address of each member.
func (n *Node) servers() []raft.Server {
	servers := n.storedServers()
	for i, s := range servers {
		servers[i].Address = n.currentAddress(s)
	}
	return servers
}

// storedServers returns a copy of the latest configuration, committed or not.
func (n *Node) storedServers() []raft.Server {
	f := n.raft.GetConfiguration()
	if err := f.Error(); err != nil {
		return nil // cannot happen: the future is already answered
	}
	return slices.Clone(f.Configuration().Servers)
}

func (n *Node) otherVoters() int {
	count := 0
	for _, s := range n.servers() {
		if s.Suffrage == raft.Voter && s.ID != n.server {
			count++
		}
	}
	return count
}

// isVoter says whether this member has a vote.
func (n *Node) isVoter() bool {
	return slices.ContainsFunc(n.servers(), func(s raft.Server) bool {
		return s.ID == n.server && s.Suffrage == raft.Voter
	})
}

// empty says that the directory holds no cluster and promised none.
func (n *Node) empty() bool {
	return n.raft.LastIndex() == 0 && n.ClusterID() == ""
}

// HandleHello answers another member's Hello.
func (n *Node) HandleHello(h Hello) Hello {
	me := n.hello()
	// A leader only says hello to an empty server that it was asked to take in.
	if h.ClusterID != "" && h.LeaderAddress == h.Address && me.Empty {
		n.invited.Store(&h.Address)
	}
	if h.ClusterID == "" || h.ClusterID != me.ClusterID {
		return me
	}
	n.noteAddress(h)
	if h.LeaderAddress == h.Address { // it says hello to a member if the two differ
		n.suspects.Store(&h.Address)
	}
	if h.History == me.History && h.Committed.Index > 0 {
		me.Differs = n.differs(serverID(h.ID, h.UUID), h.Committed)
		me.Committed = n.markAt(h.Committed.Index)
	}
	return me
}

// hello is what this member says of itself.
func (n *Node) hello() Hello {
	addr, _ := n.raft.LeaderWithID()
	applied, _ := n.db.Applied()
	return Hello{
		History: n.Identity().History, Life: n.life, Committed: n.markAt(math.MaxUint64), HoldsData: applied > 0 || n.raft.LastIndex() > 0,
		ID: n.ident.ID, UUID: n.ident.UUID, Address: n.o.Address,
		ClusterID: n.ClusterID(), Empty: n.empty(), LeaderAddress: string(addr),
		JoinList: n.o.Join, BootstrapExpect: n.o.BootstrapExpect, Precision: n.o.Precision,
	}
}

// HandleHeartbeat answers the leader.
func (n *Node) HandleHeartbeat() Heartbeat {
	applied, _ := n.db.Applied()
	return Heartbeat{
		ID: n.ident.ID, WallMs: n.o.Now().UnixMilli(), FreeDiskBytes: n.o.freeDisk(n.dir),
		AppliedIndex: applied, Version: n.o.Version, DiskStalled: n.logs.stalled(), Formats: n.formats(),
		MinFreeDisk: n.reportedReserve(), AppendTakes: time.Duration(n.logs.pace.last.Load()),
		UUID: n.ident.UUID, History: n.Identity().History, Life: n.life, Committed: n.markAt(math.MaxUint64),
	}
}

// change commits one change of membership.
func (n *Node) change(ctx context.Context, start func() raft.Future) error {
	err := n.await(ctx, start)
	n.changed.fire()
	return n.memberError(ctx, err)
}

func (n *Node) memberError(ctx context.Context, err error) error {
	switch {
	case err == nil, errors.Is(err, ErrClosed):
		return err
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return n.notLeader()
	case errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrEnqueueTimeout), ctx.Err() != nil:
		return fmt.Errorf("%w: change of membership: %w", ErrNoLeader, err)
	default:
		return fmt.Errorf("raftfsm: change of membership: %w", err)
	}
}

// Remove takes a member out of the cluster. It is refused where too few of the
// remaining voters can be reached to go on. Only the leader can; a leader that
// removes itself leads until the change is committed.
func (n *Node) Remove(ctx context.Context, id string) error {
	if n.raft.State() != raft.Leader {
		return n.notLeader()
	}
	var target raft.ServerID
	voters, reachable := 0, 0
	servers := n.servers()
	answered := n.askMembers(servers)
	for _, s := range servers {
		if sid, _ := splitServerID(s.ID); sid == id {
			target = s.ID
			continue
		}
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if _, ok := answered[s.ID]; ok && !n.needsUpgrade(s.ID) || s.ID == n.server {
			reachable++
		}
	}
	switch {
	case target == "":
		return n.wasRemoved(ctx, id)
	case reachable < voters/2+1 || voters == 0:
		return fmt.Errorf("%w: %d of the %d remaining voters answer and can store entries", ErrQuorum, reachable, voters)
	}
	unlock, err := n.lockAdmission(ctx) // a concurrent change of address would add it again
	if err != nil {
		return err
	}
	defer unlock()
	n.log.Info("member is removed", "id", id)
	return n.change(ctx, func() raft.Future { return n.raft.RemoveServer(target, 0, peerTimeout) })
}

// wasRemoved returns no error if the order to remove a member is repeated and done.
// Raft goes by a configuration from the moment it is in the log: whether it is
// committed shows when it is applied.
func (n *Node) wasRemoved(ctx context.Context, id string) error {
	for {
		changed := n.changed.wait()
		switch {
		case n.raft.State() != raft.Leader:
			return n.notLeader()
		case slices.Contains(memberIDs(n.db.Configuration()), id):
		case n.wasDone(ctx, removeOrder(id)):
			return nil
		default:
			return fmt.Errorf("%w: %q", ErrUnknownMember, id)
		}
		select {
		case <-changed:
		case <-n.ctx.Done():
			return ErrClosed
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
		}
	}
}

// Transfer hands leadership to a voter, or if id is empty to one that answers and has
// room on its disk, the most up to date first. Only the leader can. When it returns
// without an error, this member knows the next leader.
func (n *Node) Transfer(ctx context.Context, id string) error {
	if n.raft.State() != raft.Leader {
		return n.notLeader()
	}
	targets, err := n.transferTargets(id)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, readDeadline)
	defer cancel()
	for _, target := range targets {
		if target.ID == n.server {
			return nil
		}
		// Raft gives up on one that it has not reached for a while, as it does not
		// reach a member yet that was just started again.
		err = n.transferTo(ctx, target)
		if err == nil || n.raft.State() != raft.Leader {
			return n.waitNextLeader(ctx)
		}
		n.log.Debug("transfer failed", "to", target.ID, "error", err)
	}
	return n.memberError(ctx, err)
}

// transferTo tries one voter. Raft may be busy for a moment with the try before.
func (n *Node) transferTo(ctx context.Context, target raft.Server) error {
	for {
		err := n.await(ctx, func() raft.Future {
			n.transferTerm.Store(n.raft.CurrentTerm())
			return n.raft.LeadershipTransferToServer(target.ID, target.Address)
		})
		if !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			return err
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return err
		case <-n.ctx.Done():
			return ErrClosed
		}
	}
}

// transferWait is how long the next leader has to be heard. It takes milliseconds,
// unless it is being stopped too.
const transferWait = 2 * time.Second

// waitNextLeader waits until this member hears from a leader that is another.
// Raft reports a transfer as done when it has stepped down, which an answer of a
// third member may make it do before the next leader has reached it; whoever
// closes the listener then never learns whom to send requests to.
func (n *Node) waitNextLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, transferWait)
	defer cancel()
	for {
		changed := n.changed.wait()
		if _, leader := n.raft.LeaderWithID(); leader != "" && leader != n.server {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("%w after a transfer: %w", ErrNoLeader, ctx.Err())
		case <-n.ctx.Done():
			return ErrClosed
		}
	}
}

// transferTargets asks before it picks: Raft itself may pick a member that is down,
// and then waits for it until the transfer has failed.
func (n *Node) transferTargets(id string) ([]raft.Server, error) {
	servers := n.servers()
	if id != "" {
		i := slices.IndexFunc(servers, func(s raft.Server) bool {
			sid, _ := splitServerID(s.ID)
			return sid == id && s.Suffrage == raft.Voter
		})
		if i < 0 {
			return nil, fmt.Errorf("%w: %q, or it has no vote", ErrUnknownMember, id)
		}
		if n.needsUpgrade(servers[i].ID) {
			return nil, fmt.Errorf("%w: %q needs a snapshot that it is too old to read: upgrade it first", ErrQuorum, id)
		}
		return servers[i : i+1], nil
	}
	answered := n.askMembers(servers)
	targets := slices.DeleteFunc(servers, func(s raft.Server) bool {
		_, ok := answered[s.ID]
		return !ok || s.Suffrage != raft.Voter || n.members.isAside(s.ID) || n.needsUpgrade(s.ID)
	})
	if len(targets) == 0 {
		return nil, fmt.Errorf("%w: no other voter answers and can store entries", ErrQuorum)
	}
	slices.SortStableFunc(targets, func(a, b raft.Server) int {
		return cmp.Compare(answered[b.ID].AppliedIndex, answered[a.ID].AppliedIndex)
	})
	return targets, nil
}

// Members are the members of the configuration, sorted by id.
func (n *Node) Members() []Member {
	_, leader := n.raft.LeaderWithID()
	var list []Member
	for _, s := range n.servers() {
		id, uuid := splitServerID(s.ID)
		m := Member{ID: id, UUID: uuid, Address: string(s.Address), Voter: s.Suffrage == raft.Voter, Leader: s.ID == leader}
		h, ok := n.members.get(s.ID)
		if s.ID == n.server {
			h.Heartbeat, ok = n.HandleHeartbeat(), true
		}
		if ok {
			m.AppliedIndex, m.Reachable, m.FreeDiskBytes, m.Version = h.AppliedIndex, true, h.FreeDiskBytes, h.Version
			m.Formats = h.Formats
			if ms, known := n.skewOf(s.ID); known {
				m.ClockSkewMs, m.ClockKnown = ms, true
			}
		}
		list = append(list, m)
	}
	slices.SortFunc(list, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return list
}
