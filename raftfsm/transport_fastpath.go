package raftfsm

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// hashicorp/raft handles heartbeats on the transport's goroutine, so that a follower can
// answer them while its main loop waits for the disk. That handler may also change the term
// and the role, without synchronising with the main loop. A deposed leader can then append
// an entry under its successor's term, and concurrent heartbeats can set the term back.
// Either lets the logs diverge (hashicorp/raft#695).
//
// So only the main loop may raise the term. A heartbeat takes the fast path if it reaches a
// follower in its current term. All others are queued like any other request.

// termLockingStableStore is Raft's stable store. It keeps the term from rising while Raft handles a
// heartbeat outside its main loop (the fast path), because that handler could otherwise write the
// previous term back.
type termLockingStableStore struct {
	raft.StableStore

	mu          sync.Mutex    // held to raise highestTerm, and while Raft handles a heartbeat outside its main loop
	highestTerm atomic.Uint64 // the highest term that Raft has begun to store
}

// SetUint64 implements raft.StableStore. Raft calls it before it adopts a term.
func (s *termLockingStableStore) SetUint64(key []byte, value uint64) error {
	// Lock only if the term rises. Raft's heartbeat handler runs with mu held and may store the
	// unchanged term, when it ends a pre-vote. Locking in that case would deadlock.
	if bytes.Equal(key, currentTermKey) && value > s.highestTerm.Load() {
		s.mu.Lock()
		s.highestTerm.Store(value)
		s.mu.Unlock()
	}
	return s.StableStore.SetUint64(key, value)
}

// runIfTermCurrent calls f, unless Raft has begun to store a later term than the given one. The
// term does not rise before f returns. runIfTermCurrent reports whether it called f.
func (s *termLockingStableStore) runIfTermCurrent(term uint64, f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.highestTerm.Load() != term {
		return false
	}
	f()
	return true
}

// SetHeartbeatHandler implements raft.Transport.
func (t *heartbeatPacingTransport) SetHeartbeatHandler(fastPath func(raft.RPC)) {
	t.Transport.SetHeartbeatHandler(func(rpc raft.RPC) { t.node.routeHeartbeatRPC(rpc, fastPath) })
}

// routeHeartbeatRPC passes a heartbeat to fastPath if that is safe, or else to Raft's main loop.
func (n *Node) routeHeartbeatRPC(rpc raft.RPC, fastPath func(raft.RPC)) {
	req, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if ok && n.raftStarted.Load() && n.raft.CurrentTerm() == req.Term && n.raft.State() == raft.Follower &&
		n.stableStore.runIfTermCurrent(req.Term, func() { fastPath(rpc) }) {
		return
	}
	n.inbox.queueHeartbeat(rpc)
}
