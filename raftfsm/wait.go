package raftfsm

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

// broadcast wakes all waiters on a change. Call wait before checking the awaited condition, or a
// change in between is missed.
type broadcast struct {
	mu sync.Mutex
	ch chan struct{}
}

func (b *broadcast) wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch == nil {
		b.ch = make(chan struct{})
	}
	return b.ch
}

func (b *broadcast) fire() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch != nil {
		close(b.ch)
		b.ch = nil
	}
}

// goroutineGroup runs goroutines. Closing it rejects new goroutines and waits for the running ones.
type goroutineGroup struct {
	mu     sync.Mutex // guards closed, and prevents wg.Add during wg.Wait
	closed bool
	wg     sync.WaitGroup
}

// start runs f in a goroutine. It returns false if the group is closed.
func (g *goroutineGroup) start(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.wg.Go(f)
	return true
}

func (g *goroutineGroup) close() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.wg.Wait()
}

// tasks tracks the goroutines of a member, and ends their waits when it stops.
type tasks struct {
	ctx                 context.Context // cancelled to stop the background loops
	cancel              context.CancelFunc
	backgroundLoops     sync.WaitGroup
	goroutinesUsingRaft goroutineGroup // goroutines that must end before Raft is shut down
}

// noTimeout is the duration of a pause that waits only for its channel.
const noTimeout = time.Duration(math.MaxInt64)

// pause waits until d has passed or wake, which may be nil, is closed. It returns ErrClosed if the
// member stops first, and ctx.Err() if ctx ends first.
func (t *tasks) pause(ctx context.Context, d time.Duration, wake <-chan struct{}) error {
	var expired <-chan time.Time
	if d != noTimeout {
		expired = time.After(d)
	}
	select {
	case <-expired:
	case <-wake:
	case <-t.ctx.Done():
		return ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// runEvery calls f at intervals of d until the member stops.
func (t *tasks) runEvery(d time.Duration, f func()) {
	for range throttle.Ticks(t.ctx, d) {
		f()
	}
}

// awaitFuture calls start and waits for the Raft future or the end of ctx. If ctx ends first, a
// goroutine keeps waiting for the future; shutdown waits for that goroutine before it stops Raft.
func (t *tasks) awaitFuture(ctx context.Context, start func() raft.Future) error {
	done := make(chan error, 1)
	if !t.goroutinesUsingRaft.start(func() { done <- start().Error() }) {
		return ErrClosed
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
