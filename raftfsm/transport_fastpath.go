package raftfsm

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// hashicorp/raft has a fast path for heartbeats: it handles them on the transport's goroutine. A
// follower can thus respond while its main loop waits for the disk.
//
// But the fast path may change the term and the role without synchronising with the main loop. A
// deposed leader can then append an entry under its successor's term. Concurrent heartbeats can
// also set the term back. Both faults let the logs diverge (hashicorp/raft#695).
//
// This file therefore lets only the main loop raise the term. A heartbeat takes the fast path only
// if the receiver is a follower and the term is unchanged. All other heartbeats are queued for the
// main loop.

// termLockingStableStore wraps Raft's stable store so that the term cannot rise while a heartbeat
// is being handled. Raft handles heartbeats outside its main loop, and that handler could overwrite
// a new term with the old one.
type termLockingStableStore struct {
	raft.StableStore

	mu          sync.Mutex    // held to raise highestTerm, and while Raft handles a heartbeat outside its main loop
	highestTerm atomic.Uint64 // the highest term that Raft has begun to store
}

// SetUint64 implements raft.StableStore. Raft calls it before it adopts a term.
func (s *termLockingStableStore) SetUint64(key []byte, value uint64) error {
	// Lock only if the term rises. Raft's heartbeat handler already holds mu, and may store the
	// same term again when it ends a pre-vote. Locking for that call would deadlock.
	if bytes.Equal(key, currentTermKey) && value > s.highestTerm.Load() {
		s.mu.Lock()
		s.highestTerm.Store(value)
		s.mu.Unlock()
	}
	return s.StableStore.SetUint64(key, value)
}

// runIfTermCurrent calls f only if the given term is Raft's current term, and reports whether it
// did. The term cannot rise while f runs.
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
