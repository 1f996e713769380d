package raftfsm

import (
	"context"
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/proposer"
)

// A caller may send the values under another ID only if the entry was certainly not written.
func TestProposalError_IsIndeterminateUnlessNothingWasWritten(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	for cause, want := range map[error]error{
		raft.ErrEnqueueTimeout: ErrOverloaded,
		proposer.ErrQueueFull:  ErrOverloaded,
		proposer.ErrNotQueued:  ErrNoLeader,
		proposer.ErrStopped:    ErrClosed,
		raft.ErrLeadershipLost: ErrIndeterminate,
		raft.ErrRaftShutdown:   ErrIndeterminate,
		context.Canceled:       ErrIndeterminate,
	} {
		got := new(Node).proposalError(ctx, cause)
		if !errors.Is(got, want) || errors.Is(got, ErrIndeterminate) != errors.Is(want, ErrIndeterminate) {
			t.Errorf("proposalError(%v) = %v, want %v", cause, got, want)
		}
	}
}
