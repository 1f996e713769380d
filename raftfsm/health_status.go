package raftfsm

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Status is what a member knows of itself and, on the leader, of the others.
type Status struct {
	ClusterID         string // empty while the cluster has not formed
	History           string // of the cluster, see member_epoch.go; empty for the first
	ID, UUID, Address string
	LeaderID          string // empty while no leader is known
	LeaderAddress     string
	State             string // leader, follower, candidate, shutdown
	Ready             bool
	WaitingFor        string // what Ready waits for, in words

	Term          uint64
	AppliedIndex  uint64 // of the state
	CommitIndex   uint64
	LastIndex     uint64 // of the log
	FlushedIndex  uint64 // of the state file
	ClockMs       int64  // log clock
	Precision     int
	Tiers         window.Tiers
	ClusterFormat storage.ClusterFormat // enabled in the local state
	Members       []Member
	Quarantines   int      // in force, releases of parts of them included
	Alarms        []string // of those that AlarmNames lists
	AlarmDetails  []Alarm  // what they are about, as far as there is more to say
	HeldBack      []HeldBack
	DataBytes     int64 // of the state file
	HeadBytes     int64 // of the state in memory
	LogBytes      int64
	LogEntries    uint64
	LogHolds      []LogHold // of this member's log, sorted by member
	FreeDiskBytes int64     // -1 when unknown

	// FailuresTolerated is how many more voters may fail while the cluster goes on.
	// It is -1 where that is not known, as on members that do not lead.
	FailuresTolerated int
}

// Status describes the member. It waits for nothing.
func (n *Node) Status() Status {
	applied, _ := n.db.Applied()
	flushed, _ := n.db.FlushedState()
	head, _ := n.db.HeadBytes()
	entries, bytes := n.logs.size()
	leaderID, leaderAddr := n.Leader()
	s := Status{
		ClusterID: n.ClusterID(), History: n.Identity().History, ID: n.ident.ID, UUID: n.ident.UUID, Address: n.o.Address,
		LeaderID: leaderID, LeaderAddress: leaderAddr, State: stateName(n.raft.State()),
		Term: n.raft.CurrentTerm(), AppliedIndex: applied, CommitIndex: max(applied, n.raft.CommitIndex()), // Raft's own is 0 after a start
		LastIndex: n.raft.LastIndex(), FlushedIndex: flushed.Index, ClockMs: n.db.ClockMs(),
		Members: n.Members(), DataBytes: n.db.SizeBytes(), HeadBytes: head,
		Quarantines: n.db.Stats().Quarantines,
		LogBytes:    bytes, LogEntries: entries, LogHolds: n.holder.list(), FreeDiskBytes: n.o.freeDisk(n.dir),
	}
	if c, ok := n.db.Cluster(); ok {
		s.Precision, s.Tiers, s.ClusterFormat = c.Precision, c.Tiers, c.Format
	}
	select {
	case <-n.ready:
		s.Ready = true
	default:
		s.WaitingFor = n.waitingFor()
	}
	s.HeldBack = n.heldBack()
	var voters []Alarm
	voters, s.FailuresTolerated = n.checkVoters(&s)
	for _, a := range append(n.alarms(s), voters...) {
		if !slices.Contains(s.Alarms, a.Name) {
			s.Alarms = append(s.Alarms, a.Name)
		}
		if a.Text != "" {
			s.AlarmDetails = append(s.AlarmDetails, a)
		}
	}
	return s
}

func stateName(s raft.RaftState) string {
	switch s {
	case raft.Leader:
		return "leader"
	case raft.Candidate:
		return "candidate"
	case raft.Shutdown:
		return "shutdown"
	default:
		return "follower"
	}
}

// Leader is the id and the address of the leader, empty while none is known.
func (n *Node) Leader() (id, address string) {
	addr, server := n.raft.LeaderWithID()
	id, _ = splitServerID(server)
	return id, string(addr)
}

// Changed returns a channel that is closed once the leader, the members or the state of
// this one may be others than at the time of the call.
func (n *Node) Changed() <-chan struct{} { return n.changed.wait() }

func (n *Node) hasLeader() bool {
	addr, _ := n.raft.LeaderWithID()
	return addr != ""
}

// IsLeader says whether this member leads, as far as it knows, and its log can
// be written.
func (n *Node) IsLeader() bool { return n.leads() }

// notLeader is the error for work that only the leader does.
func (n *Node) notLeader() error {
	if n.closing.Load() {
		return ErrClosed
	}
	addr, server := n.raft.LeaderWithID()
	if server == n.server {
		addr = "" // on the way in or out
	}
	return NotLeaderError{Leader: string(addr)}
}

// ID is the name of the member.
func (n *Node) ID() string { return n.ident.ID }

// UUID is the identity of its data directory.
func (n *Node) UUID() string { return n.ident.UUID }

// Address is where others reach it.
func (n *Node) Address() string { return n.o.Address }

// Identity is all of it.
func (n *Node) Identity() Identity {
	n.identMu.Lock()
	defer n.identMu.Unlock()
	return n.ident
}

// ClusterID is the cluster that this member belongs to or has promised to join,
// empty before.
func (n *Node) ClusterID() string {
	if c, ok := n.db.Cluster(); ok {
		return c.ID
	}
	return n.Identity().ClusterID
}
