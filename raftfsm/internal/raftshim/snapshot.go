package raftshim

import (
	"context"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// deliverSnapshot passes a snapshot to Raft, unless the log has its last entry and a later change of membership. Raft
// would keep that change in the log, but return to the snapshot's configuration. Such a snapshot is discarded, and
// reported as installed, because the leader may need this member to commit.
func (in *inbox) deliverSnapshot(ctx context.Context, rpc raft.RPC, req *raft.InstallSnapshotRequest) {
	leader, index := raft.ServerID(req.ID), req.LastLogIndex

	// Raft reads a snapshot without a deadline.
	rpc.Reader = watchedReader{rpc.Reader, func(cause error) { in.OnSnapshotStall(leader, cause) }}

	// Discard no other snapshot, because only an install detects lost data if a term was used twice.
	// One that is older than the state does no harm, since the snapshot store rejects it.
	if index < in.Log.Committed() || !in.hasLastEntry(ctx, req) || !in.Log.HasConfigurationAfter(index) {
		in.deliver(ctx, rpc)
		return
	}

	// The leader reads the response only after it has sent all data. Other requests need not wait for that.
	in.Logger.Info("incoming snapshot discarded: it would hide a change of membership", "from", roster.MemberID(leader), "index", index)
	in.goroutines.Go(func() {
		_, err := io.Copy(io.Discard, rpc.Reader)
		rpc.Respond(&raft.InstallSnapshotResponse{Term: req.Term, Success: err == nil}, err)
	})
}

// hasLastEntry asks Raft with an empty append whether the log has the last entry of a snapshot. Reading the log
// would miss the entries that Raft's main loop is still storing. The request commits nothing.
func (in *inbox) hasLastEntry(ctx context.Context, req *raft.InstallSnapshotRequest) bool {
	responses := make(chan raft.RPCResponse, 1)
	in.deliver(ctx, raft.RPC{RespChan: responses, Command: &raft.AppendEntriesRequest{
		RPCHeader: req.RPCHeader, Term: req.Term, PrevLogEntry: req.LastLogIndex, PrevLogTerm: req.LastLogTerm,
	}})

	select {
	case r := <-responses:
		return r.Error == nil && r.Response.(*raft.AppendEntriesResponse).Success
	case <-ctx.Done():
		return false
	}
}

// snapshotStallTimeout is how long a follower waits for the next bytes of a snapshot. Raft's main loop is blocked
// meanwhile, so the member cannot vote or follow another leader. A smaller value restarts more transfers
// after a short outage of the network.
const snapshotStallTimeout = 30 * time.Second

// watchedReader calls onStall if a read blocks for snapshotStallTimeout.
type watchedReader struct {
	io.Reader
	onStall func(error)
}

func (r watchedReader) Read(p []byte) (int, error) {
	defer progress.NewWatchdog(snapshotStallTimeout, r.onStall).Stop()
	return r.Reader.Read(p)
}
