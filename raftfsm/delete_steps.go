package raftfsm

import (
	"context"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
)

// stepRetryInterval is the pause after the steps of a delete or quarantine have failed. Queries of its name
// wait meanwhile.
const stepRetryInterval = 250 * time.Millisecond

// continueRemovalsLoop logs the steps of the unfinished deletes, quarantines and releases while this member
// is the leader. A command thus ends even if its client and its first leader are gone.
func (n *Node) continueRemovalsLoop() {
	var lastError string
	for {
		changed := n.stateChanged.wait()
		pause := noTimeout
		if n.IsLeader() {
			err := n.continueRemovals()
			if err != nil {
				pause = stepRetryInterval
			}

			if err != nil && n.ctx.Err() == nil && err.Error() != lastError {
				lastError = err.Error()
				n.log.Warn("a delete or quarantine is interrupted; the leader will continue it", "error", err)
			}
		}

		if n.pause(n.ctx, pause, changed) != nil {
			return
		}
	}
}

func (n *Node) continueRemovals() error {
	defer progress.Log(n.log, "a delete or quarantine is running", func() []any {
		return []any{"remaining_label_sets", n.db.Stats().RemovalBacklog}
	})()

	return n.db.ContinueRemovals(n.ctx, func(step *storage.RemovalStep) error {
		// A verification waits in Apply for the rows of the steps before it, so it excludes them until then.
		select {
		case n.verifyStartSem <- struct{}{}:
			defer func() { <-n.verifyStartSem }()
		case <-n.ctx.Done():
			return ErrClosed
		}
		return n.commitCommand(n.ctx, codec.KindRemovalStep, func(clockMs int64) []byte { return codec.EncodeRemovalStep(clockMs, step) })
	})
}

// flushRemovals flushes until the state file has no half-rewritten metric.
func (n *Node) flushRemovals(ctx context.Context) error {
	for n.db.Removing() > 0 {
		if err := n.db.Flush(ctx); err != nil {
			return err
		}
	}
	return nil
}

// nameQueue lets the commands for one metric name proceed one at a time, in the order of their arrival. The
// zero value is ready for use.
type nameQueue struct {
	mu     sync.Mutex
	byName map[string]*nameTurn
}

type nameTurn struct {
	semaphore chan struct{}
	users     int
}

// lock waits for the turn of a name. unlock must be called once, unless there is an error.
func (q *nameQueue) lock(ctx context.Context, name string) (unlock func(), _ error) {
	turn := q.addUsers(name, 1)
	select {
	case turn.semaphore <- struct{}{}:
		return func() {
			<-turn.semaphore
			q.addUsers(name, -1)
		}, nil
	case <-ctx.Done():
		q.addUsers(name, -1)
		return nil, ctx.Err()
	}
}

func (q *nameQueue) addUsers(name string, count int) *nameTurn {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.byName == nil {
		q.byName = make(map[string]*nameTurn)
	}

	turn := q.byName[name]
	if turn == nil {
		turn = &nameTurn{semaphore: make(chan struct{}, 1)}
		q.byName[name] = turn
	}

	turn.users += count
	if turn.users == 0 {
		delete(q.byName, name)
	}
	return turn
}
