package raftfsm

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// quietTransport is the transport that Raft itself sends through. A leader with nothing
// to do would send each follower 35 requests a second, and a request wakes two processes:
// 20 as heartbeats, ten in a heartbeat timeout, and 15 in case the commit index has moved
// (Config.CommitTimeout). Here there are four heartbeats in a timeout, those to all
// followers at once. When the commit index has moved, it follows the next heartbeat, or
// goes out at once after a write that ends a pause.
type quietTransport struct {
	silentTransport
	every time.Duration // a quarter of the heartbeat timeout

	mu    sync.Mutex // guards peers
	peers map[raft.ServerID]*told
}

// told is what a follower has heard.
type told struct {
	heartbeat time.Time // when the last one was sent
	missed    bool      // the last one got no answer
	last      uint64    // entry that it has in common with the leader
	committed uint64
	telling   bool // a request with the commit index is under way

	address  raft.ServerAddress        // of the last heartbeat that it accepted
	request  raft.AppendEntriesRequest // that heartbeat
	appended time.Time                 // when it last accepted entries
	early    bool                      // these came after a pause, and tellEarly has not followed them yet
}

// Consumer implements raft.Transport.
func (t *quietTransport) Consumer() <-chan raft.RPC { return t.node.inbox.out }

func (t *quietTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if req.PrevLogEntry > 0 || len(req.Entries) > 0 || req.LeaderCommitIndex > 0 {
		entries := req.Entries
		err := t.silentTransport.AppendEntries(id, to, req, resp)
		if err != nil {
			t.awaitReturn(id, req.Term)
		} else if resp.Success {
			t.sendRest(id, to, req, entries)
			t.heard(id, req)
			t.tellEarly() // another follower may have completed the quorum already
		}
		return err
	}
	t.mu.Lock()
	p := t.peer(id)
	// Truncate goes by the wall clock, which may have been put back since.
	wait := min(time.Until(p.heartbeat.Truncate(t.every).Add(t.every)), t.every)
	t.mu.Unlock()
	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-t.node.ctx.Done():
		}
	}
	t.mu.Lock()
	p.heartbeat = time.Now()
	t.mu.Unlock()
	err := t.silentTransport.AppendEntries(id, to, req, resp)
	t.mu.Lock()
	p.missed = err != nil
	if err == nil && resp.Success {
		p.address, p.request = to, *req
	}
	t.mu.Unlock()
	if err == nil && resp.Success {
		t.tell(id, to, req, t.node.db.Applied)
	}
	return err
}

// sendRest sends the entries that the size limit has cut off req, and extends req by those
// that the follower accepts. Raft reads 64 entries for each request, so it would read a long
// log of large entries many times over. sendRest stops where a commit may be waiting for the
// response, and at a failure, which Raft then meets with its own next request.
func (t *quietTransport) sendRest(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, entries []*raft.Log) {
	for sent := len(req.Entries); sent < len(entries); sent = len(req.Entries) {
		previous := entries[sent-1]
		if previous.Index > req.LeaderCommitIndex || !t.mayWait(id, req.Term) {
			return
		}
		next := *req
		next.PrevLogEntry, next.PrevLogTerm, next.Entries = previous.Index, previous.Term, entries[sent:]
		var resp raft.AppendEntriesResponse
		if t.silentTransport.AppendEntries(id, to, &next, &resp) != nil || !resp.Success {
			return
		}
		req.Entries = entries[:sent+len(next.Entries)]
	}
}

// awaitReturn waits while a follower misses its heartbeats. Raft doubles its pause with each
// request that fails, up to 10 s, and does not end the pause when the follower answers again.
// So it learns of a failure only when the follower is back.
func (t *quietTransport) awaitReturn(id raft.ServerID, term uint64) {
	for t.missed(id) && t.mayWait(id, term) {
		select {
		case <-time.After(t.every):
		case <-t.node.ctx.Done():
			return
		}
	}
}

func (t *quietTransport) missed(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.peer(id).missed
}

// mayWait reports whether Raft still replicates to a follower in a term, and can do without
// the goroutine that does so. A transfer of leadership needs that goroutine even to fail, and
// holds up all writes until it has.
func (t *quietTransport) mayWait(id raft.ServerID, term uint64) bool {
	n := t.node
	return n.up.Load() && n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term && n.transferTerm.Load() < term &&
		slices.ContainsFunc(n.servers(), func(s raft.Server) bool { return s.ID == id })
}

// tellEarly sends the commit index to the followers that have the entry, without waiting for
// a heartbeat, so that their watches, tokens and stale reads follow a single write at once.
// It does so only for entries that follow a pause of a heartbeat interval: when writes are more
// frequent, the next append carries the index, and another request would only cost CPU.
func (t *quietTransport) tellEarly() {
	n := t.node
	if !n.up.Load() || n.raft.State() != raft.Leader {
		return
	}
	term, applied := n.raft.CurrentTerm(), n.logs.Committed()
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, p := range t.peers {
		if p.request.Term == term && p.early && !p.missed && !p.telling && p.committed < applied && applied <= p.last {
			p.early = false
			t.tellLocked(id, p.address, &p.request, n.db.Applied)
		}
	}
}

// tell sends a follower the commit index if it may not know it. It works in the
// background, so that the next heartbeat waits neither for the store, which is locked
// while entries are applied, nor for the follower's disk.
func (t *quietTransport) tell(id raft.ServerID, to raft.ServerAddress, heartbeat *raft.AppendEntriesRequest, applied func() (index, term uint64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tellLocked(id, to, heartbeat, applied)
}

func (t *quietTransport) tellLocked(id raft.ServerID, to raft.ServerAddress, heartbeat *raft.AppendEntriesRequest, applied func() (index, term uint64)) {
	p := t.peer(id)
	if p.telling || p.committed >= p.last {
		return
	}
	req, last, committed := *heartbeat, p.last, p.committed
	p.telling = t.node.calls.start(func() {
		if index, term := applied(); committed < index && index <= last {
			req.PrevLogEntry, req.PrevLogTerm, req.LeaderCommitIndex = index, term, index
			var resp raft.AppendEntriesResponse
			if err := t.silentTransport.AppendEntries(id, to, &req, &resp); err == nil && resp.Success {
				t.heard(id, &req)
			}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		p.telling = false
	})
}

// heard notes what a follower knows since it agreed to a request.
func (t *quietTransport) heard(id raft.ServerID, req *raft.AppendEntriesRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peer(id)
	p.last = req.PrevLogEntry + uint64(len(req.Entries))
	if len(req.Entries) > 0 {
		p.early, p.appended = time.Since(p.appended) >= t.every, time.Now()
	}
	p.committed = min(req.LeaderCommitIndex, p.last)
}

// peer is called with t.mu held.
func (t *quietTransport) peer(id raft.ServerID) *told {
	p := t.peers[id]
	if p == nil {
		p = &told{}
		t.peers[id] = p
	}
	return p
}
