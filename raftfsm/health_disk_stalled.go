package raftfsm

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// stallAfter is how long an append to the log may take. Longer, and a leader
// falls silent so that another one is elected: Raft would go on with heartbeats
// and lead a cluster that cannot write (hashicorp/raft#503). Less takes a slow
// disk for a stalled one, more makes writers wait longer.
const stallAfter = 2 * time.Second

var (
	errStalled = errors.New("raftfsm: the disk of the log is stalled")
	errDeposed = errors.New("raftfsm: entries of a later term than that of this leader")
)

// began notes that an append begins, and returns what notes its end. Raft
// appends from one goroutine.
func (l *logStore) began() (ended func()) {
	began := max(1, time.Since(l.opened))
	l.appending.Store(int64(began))
	return func() {
		l.appending.Store(0)
		l.pace.took(began, time.Since(l.opened))
	}
}

// stalled says whether an append has been under way for too long.
func (l *logStore) stalled() bool {
	since := l.appending.Load()
	return since != 0 && time.Since(l.opened)-time.Duration(since) > stallAfter
}

// leads says whether this member leads and could write.
func (n *Node) leads() bool { return n.raft.State() == raft.Leader && !n.logs.stalled() }

// silentTransport is a transport on which a leader with a stalled disk is not
// heard. Its own loop hangs in the append, so that it cannot step down; it does
// when the append returns and its lease is found to have run out. Voters that are short
// of disk hear heartbeats only, see health_disk_short.go.
type silentTransport struct {
	raft.Transport
	preVote raft.WithPreVote
	node    *Node
}

func (t silentTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.node.logs.stalled() {
		return errStalled
	}
	if len(req.Entries) > 0 && t.node.members.isAside(id) {
		return errAside
	}
	// The log of a leader that is being deposed may hold entries of the next one already.
	// Who got them under the old term would know entries of a term that it never heard of.
	if k := len(req.Entries); k > 0 && req.Entries[k-1].Term > req.Term {
		return errDeposed
	}
	transport.LimitRequest(req)
	return t.Transport.AppendEntries(id, to, req, resp)
}

// AppendEntriesPipeline refuses, so that Raft waits for the answer to each append
// before it sends the next. A pipeline of hashicorp/raft 1.7.3 hangs for ever when its
// decoder has ended after a refusal and the sender has not seen that yet: the follower
// then gets no entries any more, and Shutdown does not return. Entries that come
// meanwhile share the next append, so that it costs no throughput.
func (t silentTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t silentTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.node.logs.stalled() {
		return errStalled
	}
	if t.node.members.isAside(id) {
		return errAside
	}
	return t.Transport.InstallSnapshot(id, to, req, resp, data)
}

// RequestPreVote and Close are what Raft looks for beside raft.Transport.
func (t silentTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.preVote.RequestPreVote(id, to, req, resp)
}

func (t silentTransport) Close() error { return closeTransport(t.Transport) }
