package raftshim

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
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

// StableStore wraps Raft's stable store so that the term cannot rise while a heartbeat
// is being handled. Raft handles heartbeats outside its main loop, and that handler could overwrite
// a new term with the old one.
type StableStore struct {
	raft.StableStore

	onNewTerm  func(commit time.Duration) // called after a higher term was stored; may be nil
	writeCount atomic.Int32               // writes in progress
	votedTerm  atomic.Uint64              // the latest term in which this process has stored a vote

	mu          sync.Mutex    // held to raise highestTerm, and while Raft handles a heartbeat outside its main loop
	highestTerm atomic.Uint64 // the highest term that Raft has begun to store
}

// SetUint64 implements raft.StableStore. Raft calls it before it adopts a term.
func (s *StableStore) SetUint64(key []byte, value uint64) error {
	s.writeCount.Add(1)
	defer s.writeCount.Add(-1)

	// Lock only if the term rises. Raft's heartbeat handler already holds mu, and may store the
	// same term again when it ends a pre-vote. Locking for that call would deadlock.
	isNewTerm := bytes.Equal(key, raftlog.CurrentTermKey) && value > s.highestTerm.Load()
	if isNewTerm {
		s.mu.Lock()
		s.highestTerm.Store(value)
		s.mu.Unlock()
	}

	began := time.Now()
	err := s.StableStore.SetUint64(key, value)
	if isNewTerm && s.onNewTerm != nil {
		s.onNewTerm(time.Since(began))
	}
	return err
}

// Set implements raft.StableStore. Raft calls it only as the last step of storing a vote.
func (s *StableStore) Set(key, value []byte) error {
	s.writeCount.Add(1)
	defer s.writeCount.Add(-1)
	defer s.votedTerm.Store(s.highestTerm.Load())
	return s.StableStore.Set(key, value)
}

// runIfTermCurrent calls f only if the given term is Raft's current term, and reports whether it
// did. The term cannot rise while f runs.
func (s *StableStore) runIfTermCurrent(term uint64, f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.highestTerm.Load() != term {
		return false
	}
	f()
	return true
}

// SetHeartbeatHandler passes heartbeats to fastPath if that is safe, or else to Raft's main loop.
func (t *Transport) SetHeartbeatHandler(fastPath func(raft.RPC)) {
	t.Network.SetHeartbeatHandler(func(rpc raft.RPC) {
		req, ok := rpc.Command.(*raft.AppendEntriesRequest)
		if ok && t.hasRole(raft.Follower, req.Term) && t.cfg.Stable.runIfTermCurrent(req.Term, func() { fastPath(rpc) }) {
			return
		}
		t.inbox.queueHeartbeat(rpc)
	})
}

// Get implements raft.StableStore, and prevents a second vote in the same term. Raft
// remembers only the address that it voted for. It would vote again for a different member that has
// taken over that address. No valid vote is lost, because a candidate requests each vote only once
// per term.
func (s *StableStore) Get(key []byte) ([]byte, error) {
	value, err := s.StableStore.Get(key)
	if string(key) == "LastVoteCand" && value != nil {
		value = []byte("voted") // hide the address that Raft voted for, so that no later vote request matches it
	}
	return value, err
}
