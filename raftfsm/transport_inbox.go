package raftfsm

import (
	"context"
	"errors"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// A follower of hashicorp/raft learns the commit index only from the next AppendEntries request,
// and the leader sends no request when the index moves. A linearizable read right after a write
// would wait for that request, although the leader's ReadIndex response has just named the
// committed entry. So the follower passes its own Raft instance the request that the leader could
// have sent. This synthetic request has no entries, and names the committed entry both
// as the previous entry and as the commit index.
//
// This is safe because Raft cannot distinguish the request from a delayed request of the leader:
//
//   - The entry is committed, and stays so under every later leader.
//   - Raft checks the term of the previous entry, in the goroutine that changes the log.
//     If the term matches, the logs are equal up to that entry. Later entries may conflict
//     with the leader's, but they are not committed.
//   - The request carries the term and the ID of the leader that responded. Raft ignores the
//     request once it has seen a later term.
//
// A read still waits until the state has reached its index, so dropping a synthetic request only
// costs time.

// rpcInbox passes RPCs to Raft's main loop. Besides the RPCs from the transport, it passes locally
// built AppendEntries requests that advance a follower's commit index.
type rpcInbox struct {
	node   *Node
	toRaft chan raft.RPC
	// heartbeats that Raft's main loop must handle, because they may change the term or the role
	slowPathHeartbeats chan raft.RPC
	// wakes the inbox to check again whether it can advance the commit index to pendingReadIndex
	commitIndexWakeup chan struct{}
	cancel            context.CancelFunc
	goroutines        goroutineGroup

	mu sync.Mutex // guards pendingReadIndex
	// the leader's latest ReadIndex response, kept until the local commit index has been advanced
	// to it; zero otherwise
	pendingReadIndex ReadIndex
}

// maxQueuedHeartbeats bounds the heartbeats that wait for Raft's main loop. A leader has at
// most two in flight, so more arrive only while the loop is blocked and they time out.
const maxQueuedHeartbeats = 16

var errHeartbeatQueueFull = errors.New("raftfsm: heartbeat dropped: the Raft main loop is blocked")

func newRPCInbox(n *Node) *rpcInbox {
	return &rpcInbox{node: n, toRaft: make(chan raft.RPC), slowPathHeartbeats: make(chan raft.RPC, maxQueuedHeartbeats), commitIndexWakeup: make(chan struct{}, 1), cancel: func() {}}
}

// start forwards requests to Raft until the inbox is closed. It does not use Node.ctx, because Raft
// still needs requests during shutdown.
func (in *rpcInbox) start(requests <-chan raft.RPC) {
	ctx, cancel := context.WithCancel(context.Background())
	in.cancel = cancel
	in.goroutines.start(func() {
		for {
			select {
			case rpc := <-requests:
				in.deliverWithBackpressure(ctx, rpc)
			case rpc := <-in.slowPathHeartbeats:
				in.deliver(ctx, rpc)
			case <-in.commitIndexWakeup:
				if req := in.takeSyntheticAppendRequest(); req != nil {
					in.deliver(ctx, raft.RPC{Command: req, RespChan: make(chan raft.RPCResponse, 1)})
				}
			case <-ctx.Done():
				return
			}
		}
	})
}

func (in *rpcInbox) close() {
	in.cancel()
	in.goroutines.close()
}

// queueHeartbeat queues a heartbeat for Raft's main loop. If the queue is full, it responds with an
// error instead of blocking.
func (in *rpcInbox) queueHeartbeat(rpc raft.RPC) {
	select {
	case in.slowPathHeartbeats <- rpc:
	default:
		rpc.Respond(new(raft.AppendEntriesResponse), errHeartbeatQueueFull)
	}
}

// capCommitIndexAtLastEntry returns a copy of req with the commit index capped at the last entry in
// req, as the Raft paper requires. Without the cap, hashicorp/raft would also commit later entries
// in the follower's log, which may conflict with the leader's.
func capCommitIndexAtLastEntry(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	limited := *req
	limited.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry+uint64(len(req.Entries)))
	return &limited
}

// deliverWithBackpressure passes a request to Raft, but delays a request with new entries while the
// state machine has more than Options.maxUnappliedBytes to apply. Raft itself would queue 128
// requests in memory, which is 256 MiB for a member that catches up from a long log. Other requests
// overtake a delayed request.
func (in *rpcInbox) deliverWithBackpressure(ctx context.Context, rpc raft.RPC) {
	n := in.node
	var index uint64
	if req, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
		rpc.Command = capCommitIndexAtLastEntry(req)
		if len(req.Entries) > 0 {
			index = n.logStore.backpressureIndex(n.logStore.Committed(), n.raft.CommitIndex(), n.o.maxUnappliedBytes)
		}
	}
	if index == 0 {
		in.deliver(ctx, rpc)
		return
	}
	in.goroutines.start(func() {
		if err := n.db.WaitApplied(ctx, index); err != nil {
			rpc.Respond(new(raft.AppendEntriesResponse), err) // the member is stopping
			return
		}
		in.deliver(ctx, rpc)
	})
}

func (in *rpcInbox) deliver(ctx context.Context, rpc raft.RPC) {
	select {
	case in.toRaft <- rpc:
	case <-ctx.Done():
	}
}

// scheduleCommitIndexAdvance takes the leader's response to a ReadIndex request, which names a
// committed entry. The local commit index advances to that entry as soon as the local log contains
// it. The call does not block.
func (in *rpcInbox) scheduleCommitIndexAdvance(r ReadIndex) {
	in.mu.Lock()
	if r.Committed.Index > 0 && r.Committed.Index >= in.pendingReadIndex.Committed.Index {
		in.pendingReadIndex = r
	}
	in.mu.Unlock()
	in.retryCommitIndexAdvance()
}

// retryCommitIndexAdvance is called after each log append. If a ReadIndex response named a
// committed entry that the local log lacked, it wakes the inbox to look for that entry again.
func (in *rpcInbox) retryCommitIndexAdvance() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.pendingReadIndex.Committed.Index == 0 {
		return
	}
	select {
	case in.commitIndexWakeup <- struct{}{}:
	default:
	}
}

// takeSyntheticAppendRequest builds an empty AppendEntries request that advances the local commit
// index to pendingReadIndex. It returns nil in two cases:
//
//   - The local log lacks the committed entry. pendingReadIndex is kept for a retry.
//   - pendingReadIndex is obsolete, for example because the leader has changed. It is cleared.
func (in *rpcInbox) takeSyntheticAppendRequest() *raft.AppendEntriesRequest {
	n := in.node
	in.mu.Lock()
	r := in.pendingReadIndex
	in.mu.Unlock()
	mark := r.Committed
	addr, leader := n.raft.LeaderWithID()
	id := roster.MemberID(leader)
	wanted := mark.Index > n.raft.CommitIndex() && r.Term == n.raft.CurrentTerm() &&
		id == r.LeaderID && leader != n.localID && !n.divergedPeers.has(leader)
	// Compare the entry's checksum as well as its term, because members that lost data can use a
	// term twice.
	var entry raft.Log
	if wanted && (n.logStore.Store.GetLog(mark.Index, &entry) != nil || fingerprintOf(&entry) != mark) {
		return nil
	}
	in.mu.Lock()
	if in.pendingReadIndex == r {
		in.pendingReadIndex = ReadIndex{}
	}
	in.mu.Unlock()
	if !wanted {
		return nil
	}
	return &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader), Addr: n.raftTransport.EncodePeer(leader, addr)},
		Term:      r.Term, PrevLogEntry: mark.Index, PrevLogTerm: mark.Term, LeaderCommitIndex: mark.Index,
	}
}
