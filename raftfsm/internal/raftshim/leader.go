package raftshim

import (
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// An idle Raft leader would send each follower 20 heartbeats and 15 commit index updates a second.
// Each of these requests wakes two processes. This transport sends only four heartbeats per
// heartbeat timeout, to all followers at the same time. It sends the commit index only after a
// change, normally following the next heartbeat.

// followerState is the leader's record of its requests to one follower.
type followerState struct {
	lastHeartbeatAt     time.Time
	followedAt          time.Time // when the latest request was sent that the follower has answered in the request's term
	lastHeartbeatFailed bool
	lastAppendFailed    bool   // Raft's last request other than a heartbeat failed; see TakeAppendFailure
	term                uint64 // term in which matchIndex was recorded
	matchIndex          uint64 // last index known to match the leader's log
	commitIndex         uint64
	commitIndexInFlight bool // a request that only carries the commit index is in flight
	probeInFlight       bool // a heartbeat of ConfirmLeader is in flight

	isAppending        bool // see Link for these three
	lastAppendTook     time.Duration
	transferAcceptedAt time.Time

	address raft.ServerAddress // address at which the follower last accepted a heartbeat
	// last heartbeat that the follower accepted; it is the template for requests that only send the
	// commit index
	lastHeartbeatRequest raft.AppendEntriesRequest
	lastAppendAt         time.Time // time at which the follower last accepted entries
	// send the next commit index at once instead of after a heartbeat; set by the first write after
	// an idle period
	needsCommitIndexPush bool
}

// AppendEntries implements raft.Transport.
func (t *Transport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if req.PrevLogEntry == 0 && len(req.Entries) == 0 && req.LeaderCommitIndex == 0 {
		t.waitForHeartbeatSlot(id)
		err := t.send(id, to, req, resp)
		t.mu.Lock()
		defer t.mu.Unlock()
		p := t.followerStateLocked(id)
		p.lastHeartbeatFailed = err != nil
		if err == nil && resp.Success {
			p.address, p.lastHeartbeatRequest = to, *req
			t.sendCommitIndexLocked(id, p)
		}
		return err
	}

	// Raft guesses where a follower's log ends, and the follower rejects a wrong guess only after it has received
	// all entries. So test the guess without them. Raft then sends them in its next request.
	if req.PrevLogEntry > 0 && t.MatchIndex(id, req.Term) == 0 && sumEntryBytes(req.Entries) > maxGuessBytes {
		req.Entries = nil
	}

	entries := req.Entries
	err := t.send(id, to, req, resp)
	if err != nil {
		t.waitForFollowerHeartbeat(id, req.Term)
	} else if resp.Success {
		t.sendRemainingEntries(id, to, req, entries)
		t.recordAcceptedRequest(id, req)
		// The entries may already be committed, if another follower stored them first. This
		// follower can then get the commit index now.
		t.PushCommitIndex()
	}
	t.updateFollower(id, func(p *followerState) { p.lastAppendFailed = err != nil })
	return err
}

// maxGuessBytes limits the entries for a follower whose log is not known to match. A larger value wastes more of
// a narrow link, and a smaller one adds a round trip to more elections.
const maxGuessBytes = 64 << 10

func sumEntryBytes(entries []*raft.Log) (sizeBytes int) {
	for _, e := range entries {
		sizeBytes += len(e.Data)
	}
	return sizeBytes
}

var errEntriesFromLaterTerm = errors.New("raftfsm: AppendEntries request not sent: its entries have a later term than the request")

// send sends one request at once, if it is allowed. It removes the entries that do not fit from req.
func (t *Transport) send(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.cfg.Member.CheckSend(id, len(req.Entries) > 0); err != nil {
		return err
	}
	// The log of a deposed leader may already contain entries of its successor. Sending them under
	// the old term would give a follower entries from a term later than its own.
	if k := len(req.Entries); k > 0 && req.Entries[k-1].Term > req.Term {
		return errEntriesFromLaterTerm
	}
	transport.LimitRequest(req)

	if len(req.Entries) > 0 {
		t.updateFollower(id, func(p *followerState) { p.isAppending = true })
		defer t.updateFollower(id, func(p *followerState) { p.isAppending = false })
	}

	// A response may have waited out a pause of this process, so it proves only the time of its request.
	sentAt := time.Now()
	err := t.Network.AppendEntries(id, to, req, resp)
	t.updateFollower(id, func(p *followerState) {
		if err == nil && resp.Term <= req.Term && sentAt.After(p.followedAt) {
			p.followedAt = sentAt
		}
		if err == nil && resp.Success && len(req.Entries) > 0 {
			p.lastAppendTook = time.Since(sentAt)
		}
	})
	return err
}

// QuorumFollowedAt returns the latest time at which a majority of the voters is known to have accepted this
// member as its leader, or the zero time. The argument others lists the other voters.
func (t *Transport) QuorumFollowedAt(others []raft.Server) time.Time {
	times := []time.Time{time.Now()} // this member's own vote
	for _, s := range others {
		times = append(times, t.follower(s.ID).followedAt)
	}
	slices.SortFunc(times, time.Time.Compare)
	return times[(len(times)-1)/2]
}

// AppendEntriesPipeline disables pipelining, so that Raft waits for each response before the next
// append. In hashicorp/raft 1.7.3 a pipeline can deadlock after a follower rejects a request;
// replication then stops and Shutdown hangs. Throughput is unaffected, because entries that arrive
// while Raft waits share the next append.
func (t *Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// waitForHeartbeatSlot waits until the next heartbeat to a follower is due.
func (t *Transport) waitForHeartbeatSlot(id raft.ServerID) {
	interval := t.cfg.HeartbeatInterval
	// Cap the wait: Time.Truncate uses the wall clock, which may have been set back.
	if wait := min(time.Until(t.follower(id).lastHeartbeatAt.Truncate(interval).Add(interval)), interval); wait > 0 {
		select {
		case <-time.After(wait):
		case <-t.cfg.Stopping:
		}
	}
	t.updateFollower(id, func(p *followerState) { p.lastHeartbeatAt = time.Now() })
}

// sendRemainingEntries sends the entries that did not fit in req, in further requests. This saves
// work: Raft reads 64 entries from the log for each request, and would read the unsent ones again.
// The entries that the follower accepts are added to req, so that Raft counts them as sent.
func (t *Transport) sendRemainingEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, entries []*raft.Log) {
	for sent := len(req.Entries); sent < len(entries); sent = len(req.Entries) {
		previous := entries[sent-1]
		// Stop once an uncommitted entry was sent, because Raft may need the response to commit it.
		if previous.Index > req.LeaderCommitIndex || !t.MayBlockReplication(id, req.Term) {
			return
		}
		next := *req
		next.PrevLogEntry, next.PrevLogTerm, next.Entries = previous.Index, previous.Term, entries[sent:]
		var resp raft.AppendEntriesResponse
		if t.send(id, to, &next, &resp) != nil || !resp.Success {
			return // Raft's next request will encounter the same failure
		}
		req.Entries = entries[:sent+len(next.Entries)]
	}
}

// waitForFollowerHeartbeat blocks until a follower responds to heartbeats again. It is called after
// a failed request, to keep Raft from retrying during an outage. Raft doubles its back-off after
// each failure, up to 10 s, and would be slow to resume when the follower returns.
func (t *Transport) waitForFollowerHeartbeat(id raft.ServerID, term uint64) {
	for t.follower(id).lastHeartbeatFailed && t.MayBlockReplication(id, term) {
		select {
		case <-time.After(t.cfg.HeartbeatInterval):
		case <-t.cfg.Stopping:
			return
		}
	}
}

// MayBlockReplication reports whether the transport may block Raft's replication goroutine for
// a follower. This member must still lead in the given term, and the follower must still be a member.
func (t *Transport) MayBlockReplication(id raft.ServerID, term uint64) bool {
	return t.hasRole(raft.Leader, term) && t.cfg.Member.HasPeer(id)
}

// PushCommitIndex sends the commit index to followers without waiting for the next heartbeat. Their
// watches, access tokens and stale reads then reflect a write at once.
//
// It does so only for the first write after an idle heartbeat interval. While writes are frequent,
// the next append carries the commit index anyway.
func (t *Transport) PushCommitIndex() {
	if !t.started.Load() || t.raft.State() != raft.Leader {
		return
	}
	term, applied := t.raft.CurrentTerm(), t.cfg.Log.Committed()
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, p := range t.followerByID {
		if p.lastHeartbeatRequest.Term == term && p.needsCommitIndexPush && !p.lastHeartbeatFailed && !p.commitIndexInFlight &&
			p.commitIndex < applied && applied <= p.matchIndex {
			p.needsCommitIndexPush = false
			t.sendCommitIndexLocked(id, p)
		}
	}
}

// sendCommitIndexLocked sends the commit index to a follower that may lack it. It works in the
// background, so that it cannot delay the next heartbeat. The request may have to wait for the
// follower's disk, or for the local storage lock. The caller holds t.mu.
func (t *Transport) sendCommitIndexLocked(id raft.ServerID, p *followerState) {
	if p.commitIndexInFlight || p.commitIndex >= p.matchIndex {
		return
	}
	to, req, last, committed := p.address, p.lastHeartbeatRequest, p.matchIndex, p.commitIndex
	p.commitIndexInFlight = t.cfg.Member.Go(func() {
		if index, term := t.cfg.State.Applied(); committed < index && index <= last {
			req.PrevLogEntry, req.PrevLogTerm, req.LeaderCommitIndex = index, term, index
			var resp raft.AppendEntriesResponse
			if err := t.send(id, to, &req, &resp); err == nil && resp.Success {
				t.recordAcceptedRequest(id, &req)
			}
		}
		t.updateFollower(id, func(p *followerState) { p.commitIndexInFlight = false })
	})
}

// recordAcceptedRequest updates a follower's match and commit index after it has accepted req.
func (t *Transport) recordAcceptedRequest(id raft.ServerID, req *raft.AppendEntriesRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.followerStateLocked(id)
	lastIndex := req.PrevLogEntry + uint64(len(req.Entries))
	p.advanceMatchIndex(req.Term, lastIndex)
	if len(req.Entries) > 0 {
		p.needsCommitIndexPush, p.lastAppendAt = time.Since(p.lastAppendAt) >= t.cfg.HeartbeatInterval, time.Now()
	}
	p.commitIndex = min(req.LeaderCommitIndex, lastIndex)
}

var errSnapshotFromLaterTerm = errors.New("raftfsm: snapshot not sent: it has a later term than the request")

// InstallSnapshot implements raft.Transport.
func (t *Transport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	if err := t.cfg.Member.CheckSend(id, true); err != nil {
		return err
	}
	if err := t.cfg.Member.CheckSnapshot(id, req.Size); err != nil {
		return err
	}
	// A deposed leader's state may be ahead of the index at which its successor probes the follower.
	// After installing it, the follower would reject that index and every earlier one.
	if req.LastLogTerm > req.Term {
		return errSnapshotFromLaterTerm
	}

	t.updateFollower(id, func(p *followerState) { p.lastAppendFailed = false }) // a transfer may take long
	err := t.Network.InstallSnapshot(id, to, req, resp, data)
	t.updateFollower(id, func(p *followerState) {
		p.lastAppendFailed = err != nil
		if err == nil && resp.Success {
			p.advanceMatchIndex(req.Term, req.LastLogIndex)
		}
	})
	return err
}

// TimeoutNow implements raft.Transport. It tells the target of a leadership transfer to start an election.
func (t *Transport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	err := t.Network.TimeoutNow(id, to, req, resp)
	if err == nil {
		t.updateFollower(id, func(p *followerState) { p.transferAcceptedAt = time.Now() })
	}
	return err
}

// Link holds the outcomes of the leader's last requests to a follower. A slow request does not fail
// while it makes progress.
type Link struct {
	HeartbeatFailed bool
	AppendFailed    bool // also set by a failed snapshot

	IsAppending        bool          // entries are on their way to the follower or to its disk
	AppendTook         time.Duration // from sending the last accepted entries to the response
	TransferAcceptedAt time.Time     // when the follower last agreed to start an election
}

// Link returns the state of the link to a follower.
func (t *Transport) Link(id raft.ServerID) Link {
	p := t.follower(id)
	return Link{
		HeartbeatFailed: p.lastHeartbeatFailed, AppendFailed: p.lastAppendFailed,
		IsAppending: p.isAppending, AppendTook: p.lastAppendTook, TransferAcceptedAt: p.transferAcceptedAt,
	}
}

// TakeAppendFailure reports whether Raft's last append to a follower has failed. It reports each
// failure only once.
func (t *Transport) TakeAppendFailure(id raft.ServerID) (failed bool) {
	t.updateFollower(id, func(p *followerState) { failed, p.lastAppendFailed = p.lastAppendFailed, false })
	return failed
}

// advanceMatchIndex records that the follower has accepted the log up to index in the given term.
// Responses arrive out of order, because requests with only the commit index run concurrently.
func (p *followerState) advanceMatchIndex(term, index uint64) {
	if term > p.term || term == p.term && index > p.matchIndex {
		p.term, p.matchIndex = term, index
	}
}

// MatchIndex returns the last index that a follower has accepted in the given term, or 0.
func (t *Transport) MatchIndex(id raft.ServerID, term uint64) uint64 {
	if p := t.follower(id); p.term == term {
		return p.matchIndex
	}
	return 0
}

// ForgetFollowers drops the state of the followers for which isFormer is true. It calls isFormer
// with a lock held.
func (t *Transport) ForgetFollowers(isFormer func(raft.ServerID) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.followerByID, func(id raft.ServerID, _ *followerState) bool { return isFormer(id) })
}

// followerStateLocked returns the state of a follower, creating it if necessary. The caller holds t.mu.
func (t *Transport) followerStateLocked(id raft.ServerID) *followerState {
	if t.followerByID[id] == nil {
		t.followerByID[id] = &followerState{}
	}
	return t.followerByID[id]
}

// follower returns a copy of a follower's state.
func (t *Transport) follower(id raft.ServerID) (state followerState) {
	t.updateFollower(id, func(p *followerState) { state = *p })
	return state
}

func (t *Transport) updateFollower(id raft.ServerID, update func(*followerState)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	update(t.followerStateLocked(id))
}

// ConfirmLeader reports whether a majority of the voters is still in the term in which this member
// was elected. The argument others lists the other voters. The caller must check its own term afterwards.
//
// ConfirmLeader sends its own heartbeats, called probes. It cannot use raft.VerifyLeader, which
// also counts responses to requests from before the call. After a network delay or a process pause,
// such a response could confirm a deposed leader.
//
// A peer gets no new probe until its previous probe has returned, so that probes do not pile up. If
// that happens during the call, the peer is probed then, because the peers that were ready may hang.
// After a successful call, a quorum of peers is ready for the next probe. After a failed call too
// few may be ready; the next call then fails too, and the read is retried.
func (t *Transport) ConfirmLeader(term uint64, others []raft.Server, timeout time.Duration) bool {
	need := (len(others) + 1) / 2 // confirmations needed from other voters
	acks := make(chan bool, len(others))
	unprobed := slices.Clone(others)
	responses := 0

	for expired := time.After(timeout); need > 0; {
		unprobed = slices.DeleteFunc(unprobed, func(s raft.Server) bool { return t.startProbe(term, s, acks) })
		if responses == len(others)-len(unprobed) {
			return false
		}

		select {
		case yes := <-acks:
			responses++
			if yes {
				need--
			}
		case <-t.probeReturned:
		case <-expired:
			return false
		case <-t.cfg.Stopping:
			return false
		}
	}
	return true
}

// startProbe sends a probe in the background, and passes its outcome to acks. It returns false if the
// peer's previous probe has not returned, or the member is stopping.
func (t *Transport) startProbe(term uint64, s raft.Server, acks chan<- bool) (isStarted bool) {
	probe := func() {
		req := &raft.AppendEntriesRequest{RPCHeader: newHeader(t, t.cfg.LocalID, t.LocalAddr()), Term: term}
		var resp raft.AppendEntriesResponse
		err := t.send(s.ID, s.Address, req, &resp)

		t.updateFollower(s.ID, func(p *followerState) { p.probeInFlight = false })
		acks <- err == nil && resp.Success && resp.Term == term
		select {
		case t.probeReturned <- struct{}{}:
		default:
		}
	}

	t.updateFollower(s.ID, func(p *followerState) {
		if !p.probeInFlight && t.cfg.Member.Go(probe) {
			p.probeInFlight = true
			isStarted = true
		}
	})
	return isStarted
}
