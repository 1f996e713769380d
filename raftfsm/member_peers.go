package raftfsm

import (
	"context"
	"time"
)

// Peers is how a member asks others outside the Raft stream. The server
// implements it over its API, tests in memory. Every method is safe for
// concurrent use and returns when ctx ends.
type Peers interface {
	Hello(ctx context.Context, addr string, me Hello) (Hello, error)
	Heartbeat(ctx context.Context, addr string) (Heartbeat, error)
	ReadIndex(ctx context.Context, addr string) (ReadIndex, error)
	Join(ctx context.Context, addr string, j Join) (JoinReply, error)
	Verification(ctx context.Context, addr string, id VerificationID) (MemberVerification, error)
}

// Hello is what a member says of itself, before there is a cluster too.
type Hello struct {
	ID, UUID, Address string

	// ClusterID is empty while the member knows no cluster.
	ClusterID string

	// Empty says that the directory holds no cluster yet: no log, no state and
	// no promise to join one.
	Empty bool

	// LeaderAddress is empty while no leader is known.
	LeaderAddress string

	// History of the cluster, empty for the first; Life names the run of the process;
	// Committed is the last log entry that it knows to be committed, in an answer the
	// one at the index that was named, if that is before it. A member of the first
	// version says nothing of these.
	History, Life string
	Committed     EntryMark

	// HoldsData says that its log or state is not empty.
	HoldsData bool

	// Differs says, in an answer, that the log of the one that asked is another one.
	Differs bool

	// JoinList, BootstrapExpect and Precision are how the member was started.
	JoinList        []string
	BootstrapExpect int
	Precision       int
}

// Heartbeat is a member's answer to its leader, every two seconds.
type Heartbeat struct {
	ID            string
	WallMs        int64 // the member's wall clock, unix milliseconds
	FreeDiskBytes int64 // of the file system of its directory; -1 when unknown
	AppliedIndex  uint64
	Version       string
	DiskStalled   bool // an append to its log hangs

	// MinFreeDisk is how much disk the member keeps free, as in Options, or more while
	// it lacks room to convert a snapshot. 0 for a member from before it was said.
	MinFreeDisk int64

	// AppendTakes is how long an append to its log takes, 0 while that is not known.
	AppendTakes time.Duration

	// Formats are the log entries and files that the member reads, by name. Nil
	// for a member from before there was a choice.
	Formats map[string]uint32

	// Alarms are what only the member itself can see, and package raftfsm does not.
	Alarms []Alarm

	// As in Hello. UUID is empty for a member from before it was said.
	UUID, History, Life string
	Committed           EntryMark
}

// ReadIndex is a promise of the leader: a member that has applied Index sees
// every write acknowledged before the question was asked.
type ReadIndex struct {
	Index, Term uint64
	LeaderID    string
	ClockMs     int64 // log clock of the leader
	Committed   EntryMark
}

// Join asks the leader to make a member of the sender.
type Join struct {
	ID, UUID, Address string

	// ClusterID is the cluster that is meant, empty for any.
	ClusterID string

	// Precision is 0 for any.
	Precision int

	// Life is that of Hello, empty for a member of the first version.
	Life string

	// WasMember says that the sender has been a member. It is refused if it was removed.
	WasMember bool
}

// JoinReply says what the new member joined.
type JoinReply struct {
	ClusterID string
	History   string
	Precision int
	Members   []Member
}

// Member is one member as this one sees it. What follows its role comes from
// heartbeats, which the leader asks for, and others while they know no leader: it is
// zero for a member that is not reachable.
type Member struct {
	ID, UUID, Address string
	Voter, Leader     bool

	AppliedIndex  uint64
	Reachable     bool // the directory that has its place in the cluster answers
	FreeDiskBytes int64
	ClockSkewMs   int64 // wall clock minus the median one of a quorum
	ClockKnown    bool  // or ClockSkewMs is 0 because nobody knows
	Version       string
	Formats       map[string]uint32 // as in Heartbeat
}
