package raftfsm

import (
	"context"
	"errors"
	"sync"

	"github.com/hashicorp/raft"
)

// A follower of hashicorp/raft learns the commit index only from the next AppendEntries request,
// and the leader sends no request when the index moves. A linearizable read right after a write
// would wait for that request, although the leader's ReadIndex response has just named the
// committed entry. So the follower passes its own Raft instance the request that the leader could
// have sent, called a commit notice. The request has no entries, and names the committed entry both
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
// A read still waits until the state has reached its index, so dropping a commit notice only costs
// time.

// rpcInbox passes RPCs to Raft's main loop. Besides the RPCs from the transport, it passes locally
// built AppendEntries requests that advance a follower's commit index (commit notices).
type rpcInbox struct {
	node   *Node
	toRaft chan raft.RPC
	// heartbeats that Raft's main loop must handle, because they may change the term or the role
	slowPathHeartbeats chan raft.RPC
	commitNoticeReady  chan struct{} // signalled when the log may now contain the entry of pendingCommitNotice
	cancel             context.CancelFunc
	goroutines         goroutineGroup

	mu sync.Mutex // guards pendingCommitNotice
	// latest ReadIndex response whose commit index has not been passed to Raft; zero if there is
	// none
	pendingCommitNotice ReadIndex
}

// maxQueuedHeartbeats bounds the heartbeats that wait for Raft's main loop. A leader has at
// most two in flight, so more arrive only while the loop is blocked and they time out.
const maxQueuedHeartbeats = 16

var errHeartbeatQueueFull = errors.New("raftfsm: heartbeat dropped: the Raft main loop is blocked")

func newRPCInbox(n *Node) *rpcInbox {
	return &rpcInbox{node: n, toRaft: make(chan raft.RPC), slowPathHeartbeats: make(chan raft.RPC, maxQueuedHeartbeats), commitNoticeReady: make(chan struct{}, 1), cancel: func() {}}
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
			case <-in.commitNoticeReady:
				if req := in.takeCommitNotice(); req != nil {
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

// queueHeartbeat passes a heartbeat to Raft's main loop, or fails it. It does not block.
func (in *rpcInbox) queueHeartbeat(rpc raft.RPC) {
	select {
	case in.slowPathHeartbeats <- rpc:
	default:
		rpc.Respond(new(raft.AppendEntriesResponse), errHeartbeatQueueFull)
	}
}

// capCommitIndex returns a copy of req that commits nothing past its last entry, as the Raft
// paper requires. hashicorp/raft commits up to the end of the follower's log, which may
// hold a conflicting suffix that req has not reached.
func capCommitIndex(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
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
		rpc.Command = capCommitIndex(req)
		if len(req.Entries) > 0 {
			index = n.logStore.indexToApplyForBacklogLimit(n.logStore.Committed(), n.raft.CommitIndex(), n.o.maxUnappliedBytes)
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

// queueCommitNotice remembers the committed entry that a ReadIndex response names. The local commit
// index advances to that entry as soon as the local log contains it. queueCommitNotice does not
// block.
func (in *rpcInbox) queueCommitNotice(r ReadIndex) {
	in.mu.Lock()
	if r.Committed.Index > 0 && r.Committed.Index >= in.pendingCommitNotice.Committed.Index {
		in.pendingCommitNotice = r
	}
	in.mu.Unlock()
	in.retryCommitNotice()
}

// retryCommitNotice wakes the inbox if a commit index from a ReadIndex response is still waiting
// for its entry to reach the local log. It is called after each log append.
func (in *rpcInbox) retryCommitNotice() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.pendingCommitNotice.Committed.Index == 0 {
		return
	}
	select {
	case in.commitNoticeReady <- struct{}{}:
	default:
	}
}

// takeCommitNotice returns an AppendEntries request that commits the entry named by the pending
// ReadIndex response, or nil. The response stays pending while the local log lacks the entry, and
// is dropped if its sender is no longer the leader.
func (in *rpcInbox) takeCommitNotice() *raft.AppendEntriesRequest {
	n := in.node
	in.mu.Lock()
	r := in.pendingCommitNotice
	in.mu.Unlock()
	mark := r.Committed
	addr, leader := n.raft.LeaderWithID()
	id, _ := splitServerID(leader)
	wanted := mark.Index > n.raft.CommitIndex() && r.Term == n.raft.CurrentTerm() &&
		id == r.LeaderID && leader != n.localID && !n.divergedPeers.has(leader)
	// Compare the entry's checksum as well as its term, because members that lost data can use a
	// term twice.
	var entry raft.Log
	if wanted && (n.logStore.Store.GetLog(mark.Index, &entry) != nil || fingerprintOf(&entry) != mark) {
		return nil
	}
	in.mu.Lock()
	if in.pendingCommitNotice == r {
		in.pendingCommitNotice = ReadIndex{}
	}
	in.mu.Unlock()
	if !wanted {
		return nil
	}
	return &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader), Addr: n.transport.EncodePeer(leader, addr)},
		Term:      r.Term, PrevLogEntry: mark.Index, PrevLogTerm: mark.Term, LeaderCommitIndex: mark.Index,
	}
}
