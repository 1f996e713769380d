package raftfsm

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Status describes a member and, on the leader, the health of the other members.
type Status struct {
	ClusterID         string // empty until the cluster is bootstrapped
	History           string // cluster epoch; empty for the first epoch
	ID, UUID, Address string
	LeaderID          string // empty while no leader is known
	LeaderAddress     string
	State             string // Raft role: leader, follower, candidate or shutdown
	Ready             bool
	WaitingFor        string // description of why the member is not ready

	Term          uint64
	AppliedIndex  uint64 // last index applied to the state machine
	CommitIndex   uint64
	LastIndex     uint64 // last index in the log
	FlushedIndex  uint64 // last index in the state file
	ClockMs       int64  // log clock in Unix milliseconds
	Precision     int
	Tiers         window.Tiers
	ClusterFormat storage.ClusterFormat // cluster format that is enabled in the local state
	Members       []Member
	Quarantines   int      // number of active rules that quarantine or release values
	Alarms        []string // names of the active alarms; see AlarmNames
	AlarmDetails  []Alarm  // active alarms that have a text for the operator
	HeldBack      []HeldBack
	DataBytes     int64 // size of the state file
	HeadBytes     int64 // size of the head in memory
	LogBytes      int64
	LogEntries    uint64
	LogHolds      []LogHold // entries retained for lagging members, sorted by member ID
	FreeDiskBytes int64     // free space on the data directory's volume; -1 if unknown

	// FailuresTolerated is how many more voters can fail without loss of quorum. It is -1 if
	// unknown, as on followers.
	FailuresTolerated int
}

// Status returns the current status of the member. It does not block.
func (n *Node) Status() Status {
	applied, _ := n.db.Applied()
	flushed, _ := n.db.FlushedState()
	head, _ := n.db.HeadBytes()
	entries, bytes := n.logStore.Size()
	leaderID, leaderAddr := n.Leader()
	s := Status{
		ClusterID: n.ClusterID(), History: n.Identity().History, ID: n.id, UUID: n.uuid, Address: n.o.Address,
		LeaderID: leaderID, LeaderAddress: leaderAddr, State: raftStateName(n.raft.State()),
		// Raft's commit index is 0 after a restart, so report at least the applied index.
		Term: n.raft.CurrentTerm(), AppliedIndex: applied, CommitIndex: max(applied, n.raft.CommitIndex()),
		LastIndex: n.raft.LastIndex(), FlushedIndex: flushed.Index, ClockMs: n.db.ClockMs(),
		Members: n.Members(), DataBytes: n.db.SizeBytes(), HeadBytes: head,
		Quarantines: n.db.Stats().Quarantines,
		LogBytes:    bytes, LogEntries: entries, LogHolds: n.truncator.listLogHolds(), FreeDiskBytes: n.o.freeDiskBytes(n.dir),
	}
	if c, ok := n.db.Cluster(); ok {
		s.Precision, s.Tiers, s.ClusterFormat = c.Precision, c.Tiers, c.Format
	}
	select {
	case <-n.ready:
		s.Ready = true
	default:
		s.WaitingFor = n.notReadyReason()
	}
	s.HeldBack = n.entryKindsAwaitingUpgrade()
	var voters []Alarm
	voters, s.FailuresTolerated = n.checkVoterHealth(&s)
	for _, a := range append(n.alarmsExceptVoterHealth(s), voters...) {
		if !slices.Contains(s.Alarms, a.Name) {
			s.Alarms = append(s.Alarms, a.Name)
		}
		if a.Text != "" {
			s.AlarmDetails = append(s.AlarmDetails, a)
		}
	}
	return s
}

func raftStateName(s raft.RaftState) string {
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

// Leader returns the ID and address of the leader, or empty strings if it is unknown.
func (n *Node) Leader() (id, address string) {
	addr, server := n.raft.LeaderWithID()
	id = roster.MemberID(server)
	return id, string(addr)
}

// Changed returns a channel that is closed at the next change of the leader, the membership or this
// member's role. The channel may also be closed without such a change.
func (n *Node) Changed() <-chan struct{} { return n.stateChanged.wait() }

// IsLeader reports whether this member considers itself the leader and its disk is not stalled.
func (n *Node) IsLeader() bool { return n.isActiveLeader() }

// notLeaderError returns the error for an operation that needs the leader: a NotLeaderError, or
// ErrClosed during shutdown.
func (n *Node) notLeaderError() error {
	if n.closing.Load() {
		return ErrClosed
	}
	addr, server := n.raft.LeaderWithID()
	if server == n.localID {
		addr = "" // this member is not ready to lead, or is stepping down
	}
	return NotLeaderError{Leader: string(addr)}
}

// ID returns the member ID.
func (n *Node) ID() string { return n.id }

// UUID returns the ID of the member's data directory.
func (n *Node) UUID() string { return n.uuid }

// Address returns the address that the member advertises.
func (n *Node) Address() string { return n.o.Address }

// Identity identifies a member by its ID, the UUID of its data directory, its Address, its ClusterID
// and its epoch (History).
type Identity = datadir.Identity

// Identity returns the member's ID, UUID, address, cluster ID and epoch.
func (n *Node) Identity() Identity {
	identity := n.memberFile.Identity()
	identity.Address = n.o.Address
	return identity
}

// ClusterID returns the ID of the cluster that this member belongs to or has begun to join, or ""
// before that.
func (n *Node) ClusterID() string {
	if c, ok := n.db.Cluster(); ok {
		return c.ID
	}
	return n.Identity().ClusterID
}
