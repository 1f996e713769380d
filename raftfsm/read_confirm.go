package raftfsm

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// confirmLeader verifies that no later leader was elected before the call, by checking that a
// majority of the voters, including this member, is still in term. This member must have been
// elected in that term.
//
// It sends its own heartbeats. raft.VerifyLeader also counts responses to requests sent before the
// call, so a response delayed for longer than an election, or a paused process, could confirm a
// deposed leader.
//
// At most one probe per peer is outstanding, so a silent peer does not accumulate one for every
// read. The peers that completed the last round are free for the next. After a failed round too few
// may be free, and the read is retried.
func (n *Node) confirmLeader(term uint64) error {
	var others []raft.Server
	voters := 1
	for _, s := range n.servers() {
		if s.Suffrage == raft.Voter && s.ID != n.localID {
			others = append(others, s)
			voters++
		}
	}
	need := voters / 2 // confirmations needed from other voters
	if need == 0 {
		return n.checkSameTerm(term)
	}
	addr := n.trans.EncodePeer(n.localID, n.trans.LocalAddr())
	acks := make(chan bool, len(others))
	sent := 0
	for _, s := range others {
		if !n.probes.begin(s.ID) {
			continue
		}
		sent++
		probe := func() {
			req := &raft.AppendEntriesRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.localID), Addr: addr},
				Term:      term,
			}
			var resp raft.AppendEntriesResponse
			err := n.trans.AppendEntries(s.ID, s.Address, req, &resp)
			n.probes.end(s.ID)
			acks <- err == nil && resp.Success && resp.Term == term
		}
		if !n.calls.start(probe) {
			n.probes.end(s.ID)
			return ErrClosed
		}
	}
	timeout := time.NewTimer(n.o.quorumRPCTimeout())
	defer timeout.Stop()
	for range sent {
		select {
		case yes := <-acks:
			if yes {
				need--
			}
		case <-timeout.C:
			return n.notLeaderError()
		case <-n.ctx.Done():
			return ErrClosed
		}
		if need == 0 {
			return n.checkSameTerm(term)
		}
	}
	return n.notLeaderError()
}

func (n *Node) checkSameTerm(term uint64) error {
	if n.raft.CurrentTerm() != term {
		return n.notLeaderError()
	}
	return nil
}

// pendingProbes is the set of peers with an outstanding leadership probe.
type pendingProbes struct {
	mu    sync.Mutex // guards peers
	peers map[raft.ServerID]struct{}
}

// begin registers a probe. It returns false if the peer already has an outstanding probe.
func (q *pendingProbes) begin(id raft.ServerID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if _, ok := q.peers[id]; ok {
		return false
	}
	if q.peers == nil {
		q.peers = make(map[raft.ServerID]struct{})
	}
	q.peers[id] = struct{}{}
	return true
}

func (q *pendingProbes) end(id raft.ServerID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.peers, id)
}
