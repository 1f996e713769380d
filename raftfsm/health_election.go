package raftfsm

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// observeElection passes on the events of an election; see raftshim/election.go. Raft calls it from its own
// goroutines.
func (n *Node) observeElection(observation any) {
	switch o := observation.(type) {
	case raft.RaftState:
		// The only voter wins its pre-vote without a request, so the transport would not notice.
		if o == raft.Candidate && len(n.otherVoters()) == 0 {
			n.shim.PrepareElection()
		}
	case raft.RequestVoteRequest:
		// On slow disks, the others' elections may outlast the silence of a leader that has yielded to them.
		n.stall.restartSilence(yieldElectionTimeouts * n.o.electionTimeout())
	case raft.LeaderObservation:
		if o.LeaderID != "" {
			n.shim.EndElection()
		}
		if o.LeaderID != "" && o.LeaderID != n.localID {
			n.stall.restartSilence(0) // the yield has succeeded, and later elections must not prolong it
		}
	}
}

// logSlowVote warns of a member that delays an election. For another member, the time includes the network.
func (n *Node) logSlowVote(voter raft.ServerID, took time.Duration) {
	took = took.Round(time.Millisecond)
	if voter == n.localID {
		n.log.Warn("this member's disk is slow, which delays elections", "vote_takes", took)
	} else {
		n.log.Warn("a voter's disk or link is slow, which delays the election", "voter", roster.MemberID(voter), "vote_takes", took)
	}
}

// describeSlowVotes returns an addition to the alarm no_leader. It names the members that delay the election.
func (n *Node) describeSlowVotes() string {
	var text strings.Builder
	slow := n.shim.SlowVotes()
	for _, voter := range slices.Sorted(maps.Keys(slow)) {
		cause := "disk or link"
		if voter == n.localID {
			cause = "disk"
		}
		fmt.Fprintf(&text, "; the slow %s of %s delays it: a vote takes %v", cause, roster.MemberID(voter), slow[voter].Round(time.Millisecond))
	}
	return text.String()
}
