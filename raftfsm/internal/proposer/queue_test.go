package proposer

import (
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
)

func TestProposer_BoundsTheQueuedBytes(t *testing.T) {
	withProposer(t, 0, func(t *testing.T, p *Proposer, l *fakeLeader) {
		before := len(l.log())
		p.queuedBytes.Add(maxQueuedBytes)
		if err := write(t.Context(), p, 1); !errors.Is(err, ErrQueueFull) || len(l.log()) != before {
			t.Errorf("Write to a full queue = %v with %d new entries, want %v and none", err, len(l.log())-before, ErrQueueFull)
		}

		if left := p.queuedBytes.Add(-maxQueuedBytes); left != 0 {
			t.Errorf("%d bytes stay reserved, want 0", left)
		}
		if err := write(t.Context(), p, 1); err != nil {
			t.Errorf("Write to an empty queue = %v, want nil", err)
		}
	})
}

func TestRespondToProposals_FailsThoseWithoutAnOutcome(t *testing.T) {
	first := &proposal{outcomeCount: 1, done: make(chan proposalResult, 1)}
	second := &proposal{outcomeCount: 2, done: make(chan proposalResult, 1)}
	respondToProposals([]*proposal{first, second}, make([]storage.Outcome, 2, 3), nil)

	if got := <-first.done; got.err != nil || len(got.outcomes) != 1 {
		t.Errorf("first result = %+v, want one outcome", got)
	}
	if got := <-second.done; got.err == nil {
		t.Errorf("second result = %+v, want an error", got)
	}
}
