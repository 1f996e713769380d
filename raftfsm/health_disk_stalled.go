package raftfsm

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// stallAfter is how long a log append may take before the leader stops sending, so that another
// member is elected. Raft would otherwise keep sending heartbeats for a leader that cannot write
// (hashicorp/raft#503). A smaller value mistakes a slow disk for a stalled one; a larger value
// blocks writers for longer.
const stallAfter = 2 * time.Second

var (
	errStalled = errors.New("raftfsm: the disk of the log is stalled")
	errDeposed = errors.New("raftfsm: request not sent: it has entries of a later term than the leader's")
)

// beginAppend records the start of an append and returns a function that records its end. Raft
// appends from a single goroutine.
func (l *logStore) beginAppend() (ended func()) {
	began := max(1, time.Since(l.opened))
	l.appendStart.Store(int64(began))
	return func() {
		l.appendStart.Store(0)
		l.latency.observe(began, time.Since(l.opened))
	}
}

// isStalled reports whether the current append has taken longer than stallAfter.
func (l *logStore) isStalled() bool {
	since := l.appendStart.Load()
	return since != 0 && time.Since(l.opened)-time.Duration(since) > stallAfter
}

// isActiveLeader reports whether this member is the leader and its disk is not stalled.
func (n *Node) isActiveLeader() bool { return n.raft.State() == raft.Leader && !n.logs.isStalled() }

// guardedTransport blocks requests that a leader must not send. With a stalled disk it sends
// nothing, so that the followers hold an election. Its main loop hangs in the append, and steps
// down once that returns and the lease has expired. Voters that are low on disk space receive only
// heartbeats; see checkDiskSpace.
type guardedTransport struct {
	raft.Transport
	preVote raft.WithPreVote
	node    *Node
}

func (t guardedTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.node.logs.isStalled() {
		return errStalled
	}
	if len(req.Entries) > 0 && t.node.members.isSuspended(id) {
		return errSuspended
	}
	// The log of a deposed leader may already contain entries of its successor. Sending them under
	// the old term would give a follower entries from a term later than its own.
	if k := len(req.Entries); k > 0 && req.Entries[k-1].Term > req.Term {
		return errDeposed
	}
	transport.LimitRequest(req)
	return t.Transport.AppendEntries(id, to, req, resp)
}

// AppendEntriesPipeline disables pipelining, so that Raft waits for each response before the next
// append. In hashicorp/raft 1.7.3 a pipeline deadlocks if its decoder exits after a rejection
// before the sender notices; replication then stops and Shutdown hangs. Throughput is unaffected,
// because entries that arrive meanwhile share the next append.
func (t guardedTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t guardedTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.node.logs.isStalled() {
		return errStalled
	}
	if t.node.members.isSuspended(id) {
		return errSuspended
	}
	return t.Transport.InstallSnapshot(id, to, req, resp, data)
}

// RequestPreVote implements raft.WithPreVote.
func (t guardedTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.preVote.RequestPreVote(id, to, req, resp)
}

func (t guardedTransport) Close() error { return closeTransport(t.Transport) }
