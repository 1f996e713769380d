package raftfsm

import (
	"context"
	"fmt"
	"sync"
)

// readIndexBatcher lets concurrent readers share one check that this member is still the leader.
// Each such check is a round. A reader always joins the next round, because a check that began
// before its request could be outdated.
type readIndexBatcher struct {
	goroutines *goroutineGroup
	confirm    func() (ReadIndex, error) // performs one check

	mu              sync.Mutex      // guards the fields below
	nextRound       *readIndexRound // round that new readers join; not started yet
	roundInProgress bool
}

type readIndexRound struct {
	done  chan struct{}
	index ReadIndex
	err   error
}

// readIndex joins the next round and returns its result.
func (r *readIndexBatcher) readIndex(ctx context.Context) (ReadIndex, error) {
	round, err := r.joinRound()
	if err != nil {
		return ReadIndex{}, err
	}
	select {
	case <-round.done:
		return round.index, round.err
	case <-ctx.Done():
		return ReadIndex{}, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
}

func (r *readIndexBatcher) joinRound() (*readIndexRound, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.nextRound == nil {
		r.nextRound = &readIndexRound{done: make(chan struct{})}
	}
	round := r.nextRound
	if !r.roundInProgress {
		if !r.goroutines.start(r.runRounds) {
			return nil, ErrClosed
		}
		r.roundInProgress = true
	}
	return round, nil
}

// runRounds confirms leadership for one group of waiting readers after another, until no
// reader is waiting.
func (r *readIndexBatcher) runRounds() {
	for {
		r.mu.Lock()
		round := r.nextRound
		r.nextRound = nil
		if round == nil {
			r.roundInProgress = false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		round.index, round.err = r.confirm()
		close(round.done)
	}
}
