package raftfsm

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// heartbeatPacingTransport reduces the traffic of an idle leader. It is the transport that Raft
// calls directly.
//
// Without it, Raft would send each follower 20 heartbeats and 15 commit index updates a second.
// Each of these requests wakes two processes. This transport sends only four heartbeats per
// heartbeat timeout, to all followers at the same time. It sends the commit index only after a
// change, normally following the next heartbeat.
type heartbeatPacingTransport struct {
	diskHealthCheckingTransport
	heartbeatInterval time.Duration // time between heartbeats, a quarter of the heartbeat timeout

	mu           sync.Mutex // guards followerByID
	followerByID map[raft.ServerID]*followerState
}

// followerState is the leader's record of its requests to one follower.
type followerState struct {
	lastHeartbeatAt     time.Time
	lastHeartbeatFailed bool
	lastAppendFailed    bool   // Raft's last request other than a heartbeat failed; see takeAppendFailure
	term                uint64 // term in which matchIndex was recorded
	matchIndex          uint64 // last index known to match the leader's log
	commitIndex         uint64
	commitIndexInFlight bool // a request that only carries the commit index is in flight

	address raft.ServerAddress // address at which the follower last accepted a heartbeat
	// last heartbeat that the follower accepted; it is the template for requests that only send the
	// commit index
	lastHeartbeatRequest raft.AppendEntriesRequest
	lastAppendAt         time.Time // time at which the follower last accepted entries
	// send the next commit index at once instead of after a heartbeat; set by the first write after
	// an idle period
	needsCommitIndexPush bool
}

// Consumer implements raft.Transport.
func (t *heartbeatPacingTransport) Consumer() <-chan raft.RPC { return t.node.inbox.toRaft }

func (t *heartbeatPacingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if req.PrevLogEntry > 0 || len(req.Entries) > 0 || req.LeaderCommitIndex > 0 {
		entries := req.Entries
		err := t.diskHealthCheckingTransport.AppendEntries(id, to, req, resp)
		if err != nil {
			t.waitForFollowerHeartbeat(id, req.Term)
		} else if resp.Success {
			t.sendRemainingEntries(id, to, req, entries)
			t.recordAcceptedRequest(id, req)
			// The entries may already be committed, if another follower stored them first. This
			// follower can then get the commit index now.
			t.pushCommitIndex()
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.followerStateLocked(id).lastAppendFailed = err != nil
		return err
	}
	t.mu.Lock()
	p := t.followerStateLocked(id)
	// Cap the wait: Time.Truncate uses the wall clock, which may have been set back.
	wait := min(time.Until(p.lastHeartbeatAt.Truncate(t.heartbeatInterval).Add(t.heartbeatInterval)), t.heartbeatInterval)
	t.mu.Unlock()
	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-t.node.ctx.Done():
		}
	}
	t.mu.Lock()
	p.lastHeartbeatAt = time.Now()
	t.mu.Unlock()
	err := t.diskHealthCheckingTransport.AppendEntries(id, to, req, resp)
	t.mu.Lock()
	p.lastHeartbeatFailed = err != nil
	if err == nil && resp.Success {
		p.address, p.lastHeartbeatRequest = to, *req
	}
	t.mu.Unlock()
	if err == nil && resp.Success {
		t.sendCommitIndex(id, to, req, t.node.db.Applied)
	}
	return err
}

// sendRemainingEntries sends the entries that did not fit in req, in further requests. This saves
// work: Raft reads 64 entries from the log for each request, and would read the unsent ones again.
// The entries that the follower accepts are added to req, so that Raft counts them as sent.
func (t *heartbeatPacingTransport) sendRemainingEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, entries []*raft.Log) {
	for sent := len(req.Entries); sent < len(entries); sent = len(req.Entries) {
		previous := entries[sent-1]
		// Stop once an uncommitted entry was sent, because Raft may need the response to commit it.
		if previous.Index > req.LeaderCommitIndex || !t.isSafeToBlockReplication(id, req.Term) {
			return
		}
		next := *req
		next.PrevLogEntry, next.PrevLogTerm, next.Entries = previous.Index, previous.Term, entries[sent:]
		var resp raft.AppendEntriesResponse
		if t.diskHealthCheckingTransport.AppendEntries(id, to, &next, &resp) != nil || !resp.Success {
			return // Raft's next request will encounter the same failure
		}
		req.Entries = entries[:sent+len(next.Entries)]
	}
}

// waitForFollowerHeartbeat blocks until a follower responds to heartbeats again. It is called after
// a failed request, to keep Raft from retrying during an outage. Raft doubles its back-off after
// each failure, up to 10 s, and would be slow to resume when the follower returns.
func (t *heartbeatPacingTransport) waitForFollowerHeartbeat(id raft.ServerID, term uint64) {
	for t.hasMissedHeartbeat(id) && t.isSafeToBlockReplication(id, term) {
		select {
		case <-time.After(t.heartbeatInterval):
		case <-t.node.ctx.Done():
			return
		}
	}
}

func (t *heartbeatPacingTransport) hasMissedHeartbeat(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.followerStateLocked(id).lastHeartbeatFailed
}

// isSafeToBlockReplication reports whether the transport may block Raft's replication goroutine for
// a follower. This member must still lead in the given term, and the follower must still be a member.
func (t *heartbeatPacingTransport) isSafeToBlockReplication(id raft.ServerID, term uint64) bool {
	n := t.node
	return n.raftStarted.Load() && n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term && roster.Contains(n.currentServers(), id)
}

// pushCommitIndex sends the commit index to followers without waiting for the next heartbeat. Their
// watches, access tokens and stale reads then reflect a write at once.
//
// It does so only for the first write after an idle heartbeat interval. While writes are frequent,
// the next append carries the commit index anyway.
func (t *heartbeatPacingTransport) pushCommitIndex() {
	n := t.node
	if !n.raftStarted.Load() || n.raft.State() != raft.Leader {
		return
	}
	term, applied := n.raft.CurrentTerm(), n.logStore.Committed()
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, p := range t.followerByID {
		if p.lastHeartbeatRequest.Term == term && p.needsCommitIndexPush && !p.lastHeartbeatFailed && !p.commitIndexInFlight && p.commitIndex < applied && applied <= p.matchIndex {
			p.needsCommitIndexPush = false
			t.sendCommitIndexLocked(id, p.address, &p.lastHeartbeatRequest, n.db.Applied)
		}
	}
}

// sendCommitIndex sends the commit index to a follower that may lack it. It works in the
// background, so that it cannot delay the next heartbeat. The request may have to wait for the
// follower's disk, or for the local storage lock.
func (t *heartbeatPacingTransport) sendCommitIndex(id raft.ServerID, to raft.ServerAddress, heartbeat *raft.AppendEntriesRequest, applied func() (index, term uint64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sendCommitIndexLocked(id, to, heartbeat, applied)
}

func (t *heartbeatPacingTransport) sendCommitIndexLocked(id raft.ServerID, to raft.ServerAddress, heartbeat *raft.AppendEntriesRequest, applied func() (index, term uint64)) {
	p := t.followerStateLocked(id)
	if p.commitIndexInFlight || p.commitIndex >= p.matchIndex {
		return
	}
	req, last, committed := *heartbeat, p.matchIndex, p.commitIndex
	p.commitIndexInFlight = t.node.goroutinesUsingRaft.start(func() {
		if index, term := applied(); committed < index && index <= last {
			req.PrevLogEntry, req.PrevLogTerm, req.LeaderCommitIndex = index, term, index
			var resp raft.AppendEntriesResponse
			if err := t.diskHealthCheckingTransport.AppendEntries(id, to, &req, &resp); err == nil && resp.Success {
				t.recordAcceptedRequest(id, &req)
			}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		p.commitIndexInFlight = false
	})
}

// recordAcceptedRequest updates a follower's match and commit index after it has accepted req.
func (t *heartbeatPacingTransport) recordAcceptedRequest(id raft.ServerID, req *raft.AppendEntriesRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.followerStateLocked(id)
	lastIndex := req.PrevLogEntry + uint64(len(req.Entries))
	p.advanceMatchIndex(req.Term, lastIndex)
	if len(req.Entries) > 0 {
		p.needsCommitIndexPush, p.lastAppendAt = time.Since(p.lastAppendAt) >= t.heartbeatInterval, time.Now()
	}
	p.commitIndex = min(req.LeaderCommitIndex, lastIndex)
}

// recordInstalledSnapshot updates a follower's match index after it has installed a snapshot.
func (t *heartbeatPacingTransport) recordInstalledSnapshot(id raft.ServerID, req *raft.InstallSnapshotRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.followerStateLocked(id).advanceMatchIndex(req.Term, req.LastLogIndex)
}

// takeAppendFailure reports whether Raft's last append to a follower has failed. It reports each
// failure only once.
func (t *heartbeatPacingTransport) takeAppendFailure(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.followerStateLocked(id)
	failed := p.lastAppendFailed
	p.lastAppendFailed = false
	return failed
}

// advanceMatchIndex records that the follower has accepted the log up to index in the given term.
// Responses arrive out of order, because requests with only the commit index run concurrently.
func (p *followerState) advanceMatchIndex(term, index uint64) {
	if term > p.term || term == p.term && index > p.matchIndex {
		p.term, p.matchIndex = term, index
	}
}

// matchIndex returns the last index that a follower has accepted in the given term, or 0.
func (t *heartbeatPacingTransport) matchIndex(id raft.ServerID, term uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.followerStateLocked(id); p.term == term {
		return p.matchIndex
	}
	return 0
}

// followerStateLocked returns the state of a follower, creating it if necessary. The caller holds t.mu.
func (t *heartbeatPacingTransport) followerStateLocked(id raft.ServerID) *followerState {
	p := t.followerByID[id]
	if p == nil {
		p = &followerState{}
		t.followerByID[id] = p
	}
	return p
}
