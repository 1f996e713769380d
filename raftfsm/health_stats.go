package raftfsm

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// Stats are figures of a member for people who watch it, beside Status. All but
// the first three and Storage count from Open.
type Stats struct {
	// SinceLeader is the time since this member heard from a leader: 0 on the
	// leader, negative when it never did.
	SinceLeader   time.Duration
	EntriesFlying int   // given to Raft and not applied yet
	BytesQueued   int64 // in calls to Ingest that are not answered yet

	Elections     uint64 // this member stood for
	ElectionsWon  uint64
	LeaderChanges uint64 // seen
	Entries       uint64 // this member proposed and that were committed
	Batches       uint64 // that those entries carried
	EntryBytes    uint64 // of those entries
	Snapshots     uint64 // this member took, which is a flush and a cut of the log
	Installs      uint64 // of a snapshot of another member
	SnapshotsSent uint64 // to other members, begun

	Storage storage.Stats
}

// EntryInfo describes a log entry that this member proposed and that is applied.
type EntryInfo struct {
	Batches int // that share it; 0 for an entry of the leader's own, or a command
	Bytes   int
	Took    time.Duration // from the proposal until it was applied
}

// tally counts what was done since Open.
type tally struct {
	elections, won, leaderChanges atomic.Uint64
	entries, batches, bytes       atomic.Uint64
	snapshots, installs           atomic.Uint64

	mu     sync.Mutex
	leader raft.ServerID // that was counted last
}

// observed counts what Raft observes. Raft calls it from its own goroutines.
func (t *tally) observed(data any) {
	switch o := data.(type) {
	case raft.RaftState:
		switch o {
		case raft.Candidate:
			t.elections.Add(1)
		case raft.Leader:
			t.won.Add(1)
		}
	case raft.LeaderObservation:
		t.mu.Lock()
		defer t.mu.Unlock()
		if o.LeaderID != "" && o.LeaderID != t.leader {
			t.leader = o.LeaderID
			t.leaderChanges.Add(1)
		}
	}
}

// entry counts an entry that was applied.
func (n *Node) entry(i EntryInfo) {
	n.tally.entries.Add(1)
	n.tally.batches.Add(uint64(i.Batches))
	n.tally.bytes.Add(uint64(i.Bytes))
	if n.o.OnEntry != nil {
		n.o.OnEntry(i)
	}
}

// Stats returns the figures of now. It waits for nothing.
func (n *Node) Stats() Stats {
	t := &n.tally
	s := Stats{
		SinceLeader: -1, EntriesFlying: len(n.prop.slots), BytesQueued: n.prop.queued.Load(),
		Elections: t.elections.Load(), ElectionsWon: t.won.Load(), LeaderChanges: t.leaderChanges.Load(),
		Entries: t.entries.Load(), Batches: t.batches.Load(), EntryBytes: t.bytes.Load(),
		Snapshots: t.snapshots.Load(), Installs: t.installs.Load(), SnapshotsSent: n.snaps.begun.Load(),
		Storage: n.db.Stats(),
	}
	if n.raft.State() == raft.Leader {
		s.SinceLeader = 0
	} else if last := n.raft.LastContact(); !last.IsZero() {
		s.SinceLeader = max(0, time.Since(last))
	}
	return s
}
