package forward

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Leader is an immutable view of the leader. ID and Address are empty while there is
// none.
type Leader struct {
	ID, Address string
	Since       time.Time

	// Changed is canceled when a newer view replaces this one.
	Changed context.Context
	expire  context.CancelFunc
}

// leaderTracker publishes the current Leader.
type leaderTracker struct {
	current atomic.Pointer[Leader]
	stop    context.CancelFunc
	done    sync.WaitGroup
}

// trackLeader follows the result of leader. changed returns a channel that is closed
// at the next possible change.
func trackLeader(leader func() (id, address string), changed func() <-chan struct{}) *leaderTracker {
	ctx, stop := context.WithCancel(context.Background())
	l := &leaderTracker{stop: stop}
	l.set(leader())
	l.done.Go(func() {
		for {
			next := changed()
			id, address := leader()
			if v := l.view(); id != v.ID || address != v.Address {
				l.set(id, address)
			}
			select {
			case <-ctx.Done():
				return
			case <-next:
			}
		}
	})
	return l
}

func (l *leaderTracker) view() *Leader { return l.current.Load() }

func (l *leaderTracker) set(id, address string) {
	v := &Leader{ID: id, Address: address, Since: time.Now()}
	v.Changed, v.expire = context.WithCancel(context.Background())
	if old := l.current.Swap(v); old != nil {
		old.expire()
	}
}

// close stops tracking and wakes all waiters.
func (l *leaderTracker) close() {
	l.stop()
	l.done.Wait()
	l.view().expire()
}
