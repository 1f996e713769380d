package raftfsm

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// pacedTransport is the outermost Raft transport. It reduces the traffic of an idle leader.
//
// Raft alone would send each follower 35 requests a second, each waking two processes: 20
// heartbeats, and 15 updates of the commit index (Config.CommitTimeout). pacedTransport allows four
// heartbeats per timeout, aligned across followers. It sends the commit index only when it has
// changed: after the next heartbeat, or immediately after a write that ends an idle period.
type pacedTransport struct {
	guardedTransport
	interval time.Duration // time between heartbeats, a quarter of the heartbeat timeout

	mu    sync.Mutex // guards peers
	peers map[raft.ServerID]*followerState
}

// followerState is the leader's record of its requests to one follower.
type followerState struct {
	lastHeartbeat time.Time // time at which the last heartbeat was sent
	missed        bool      // the last heartbeat failed
	matchIndex    uint64    // last index known to match the leader's log
	commitIndex   uint64
	sendingCommit bool // a request with the commit index is in flight

	address    raft.ServerAddress        // address at which the follower last accepted a heartbeat
	request    raft.AppendEntriesRequest // last accepted heartbeat, the template for commit index requests
	lastAppend time.Time                 // time at which the follower last accepted entries
	sendEarly  bool                      // the last entries ended an idle period, and their commit index is still to be sent
}

// Consumer implements raft.Transport.
func (t *pacedTransport) Consumer() <-chan raft.RPC { return t.node.inbox.out }

func (t *pacedTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if req.PrevLogEntry > 0 || len(req.Entries) > 0 || req.LeaderCommitIndex > 0 {
		entries := req.Entries
		err := t.guardedTransport.AppendEntries(id, to, req, resp)
		if err != nil {
			t.awaitReturn(id, req.Term)
		} else if resp.Success {
			t.sendRest(id, to, req, entries)
			t.recordAccepted(id, req)
			t.sendCommitEarly() // another follower may have completed the quorum already
		}
		return err
	}
	t.mu.Lock()
	p := t.follower(id)
	// Cap the wait: Time.Truncate uses the wall clock, which may have been set back.
	wait := min(time.Until(p.lastHeartbeat.Truncate(t.interval).Add(t.interval)), t.interval)
	t.mu.Unlock()
	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-t.node.ctx.Done():
		}
	}
	t.mu.Lock()
	p.lastHeartbeat = time.Now()
	t.mu.Unlock()
	err := t.guardedTransport.AppendEntries(id, to, req, resp)
	t.mu.Lock()
	p.missed = err != nil
	if err == nil && resp.Success {
		p.address, p.request = to, *req
	}
	t.mu.Unlock()
	if err == nil && resp.Success {
		t.sendCommit(id, to, req, t.node.db.Applied)
	}
	return err
}

// sendRest sends the entries that the size limit removed from req, and adds the accepted ones back
// to req. Raft reads 64 entries per request, so it would otherwise read large entries many times.
// sendRest stops early if a commit may be waiting for the response. It also stops at a failure,
// which Raft's next request will encounter.
func (t *pacedTransport) sendRest(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, entries []*raft.Log) {
	for sent := len(req.Entries); sent < len(entries); sent = len(req.Entries) {
		previous := entries[sent-1]
		if previous.Index > req.LeaderCommitIndex || !t.mayBlock(id, req.Term) {
			return
		}
		next := *req
		next.PrevLogEntry, next.PrevLogTerm, next.Entries = previous.Index, previous.Term, entries[sent:]
		var resp raft.AppendEntriesResponse
		if t.guardedTransport.AppendEntries(id, to, &next, &resp) != nil || !resp.Success {
			return
		}
		req.Entries = entries[:sent+len(next.Entries)]
	}
}

// awaitReturn blocks while a follower is missing heartbeats. Raft doubles its back-off after each
// failed request, up to 10 s, and does not reset it when the follower returns. Delaying the error
// until then keeps the back-off short.
func (t *pacedTransport) awaitReturn(id raft.ServerID, term uint64) {
	for t.missedHeartbeat(id) && t.mayBlock(id, term) {
		select {
		case <-time.After(t.interval):
		case <-t.node.ctx.Done():
			return
		}
	}
}

func (t *pacedTransport) missedHeartbeat(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.follower(id).missed
}

// mayBlock reports whether the replication goroutine of a follower may be blocked: Raft must still
// be replicating to it in term, with no leadership transfer attempted. A transfer needs that
// goroutine even to fail, and blocks all writes until then.
func (t *pacedTransport) mayBlock(id raft.ServerID, term uint64) bool {
	n := t.node
	return n.raftStarted.Load() && n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term && n.transferTerm.Load() < term &&
		slices.ContainsFunc(n.servers(), func(s raft.Server) bool { return s.ID == id })
}

// sendCommitEarly sends the commit index to the followers that have the entry, without waiting for
// a heartbeat, so that their watches, tokens and stale reads reflect a single write at once. It
// does so only after an idle period of one heartbeat interval. With more frequent writes the next
// append carries the index, and another request would only cost CPU.
func (t *pacedTransport) sendCommitEarly() {
	n := t.node
	if !n.raftStarted.Load() || n.raft.State() != raft.Leader {
		return
	}
	term, applied := n.raft.CurrentTerm(), n.logs.Committed()
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, p := range t.peers {
		if p.request.Term == term && p.sendEarly && !p.missed && !p.sendingCommit && p.commitIndex < applied && applied <= p.matchIndex {
			p.sendEarly = false
			t.sendCommitLocked(id, p.address, &p.request, n.db.Applied)
		}
	}
}

// sendCommit sends the commit index to a follower that may lack it. It runs in the background, so
// that the next heartbeat waits neither for the store, which is locked while entries are applied,
// nor for the follower's disk.
func (t *pacedTransport) sendCommit(id raft.ServerID, to raft.ServerAddress, heartbeat *raft.AppendEntriesRequest, applied func() (index, term uint64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sendCommitLocked(id, to, heartbeat, applied)
}

func (t *pacedTransport) sendCommitLocked(id raft.ServerID, to raft.ServerAddress, heartbeat *raft.AppendEntriesRequest, applied func() (index, term uint64)) {
	p := t.follower(id)
	if p.sendingCommit || p.commitIndex >= p.matchIndex {
		return
	}
	req, last, committed := *heartbeat, p.matchIndex, p.commitIndex
	p.sendingCommit = t.node.calls.start(func() {
		if index, term := applied(); committed < index && index <= last {
			req.PrevLogEntry, req.PrevLogTerm, req.LeaderCommitIndex = index, term, index
			var resp raft.AppendEntriesResponse
			if err := t.guardedTransport.AppendEntries(id, to, &req, &resp); err == nil && resp.Success {
				t.recordAccepted(id, &req)
			}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		p.sendingCommit = false
	})
}

// recordAccepted updates a follower's match and commit index after it has accepted req.
func (t *pacedTransport) recordAccepted(id raft.ServerID, req *raft.AppendEntriesRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.follower(id)
	p.matchIndex = req.PrevLogEntry + uint64(len(req.Entries))
	if len(req.Entries) > 0 {
		p.sendEarly, p.lastAppend = time.Since(p.lastAppend) >= t.interval, time.Now()
	}
	p.commitIndex = min(req.LeaderCommitIndex, p.matchIndex)
}

// follower returns the state of a follower, creating it if necessary. The caller holds t.mu.
func (t *pacedTransport) follower(id raft.ServerID) *followerState {
	p := t.peers[id]
	if p == nil {
		p = &followerState{}
		t.peers[id] = p
	}
	return p
}
