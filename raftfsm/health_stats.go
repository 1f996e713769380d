package raftfsm

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// Stats holds a member's monitoring counters and gauges. The counters, Elections to Repairs,
// start at zero in Open.
type Stats struct {
	// SinceLeader is the time since the last contact with a leader. It is 0 on a leader that a quorum
	// follows, and negative if there has been no contact.
	SinceLeader   time.Duration
	EntriesFlying int   // entries proposed but not yet applied
	BytesQueued   int64 // payload bytes of pending calls to Ingest

	Elections     uint64 // elections that this member started
	ElectionsWon  uint64
	LeaderChanges uint64 // leader changes observed
	Entries       uint64 // entries that this member proposed and committed
	Batches       uint64 // batches in the entries that this member proposed and committed
	Snapshots     uint64 // local snapshots, each a flush and a log truncation
	Installs      uint64 // snapshots installed from a leader
	SnapshotsSent uint64 // outgoing snapshots started
	Repairs       uint64 // damaged state files replaced by a repair

	Storage storage.Stats
}

// EntryInfo describes a log entry that this member has proposed and applied.
type EntryInfo struct {
	Batches int // number of batches in the entry; 0 for a tick or a command
	Bytes   int
	Took    time.Duration // time from proposing the entry to applying it
}

// eventCounters holds the event counts for Stats.
type eventCounters struct {
	elections, electionsWon, leaderChanges   atomic.Uint64
	committedEntryCount, committedBatchCount atomic.Uint64
	snapshotsTaken, snapshotsInstalled       atomic.Uint64

	lastSeenLeader atomic.Value // a raft.ServerID
}

// observe counts elections and leader changes. Raft calls it from its own goroutines.
func (c *eventCounters) observe(data any) {
	switch o := data.(type) {
	case raft.RaftState:
		switch o {
		case raft.Candidate:
			c.elections.Add(1)
		case raft.Leader:
			c.electionsWon.Add(1)
		}
	case raft.LeaderObservation:
		if o.LeaderID != "" && c.lastSeenLeader.Swap(o.LeaderID) != o.LeaderID {
			c.leaderChanges.Add(1)
		}
	}
}
