package forward

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Leader is who leads, as long as that is so.
type Leader struct {
	ID, Address string
	Since       time.Time

	// Changed ends when another view has taken the place of this one.
	Changed context.Context
	expire  context.CancelFunc
}

// leaderTracker tells requests that wait for a leader, or for an answer from one,
// when the leader changes.
type leaderTracker struct {
	current atomic.Pointer[Leader]
	stop    context.CancelFunc
	done    sync.WaitGroup
}

// trackLeader starts to follow ask, which says who leads now. Changed returns a
// channel that is closed when that may be another one than it was before the call.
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

// close wakes everybody who waits and stops looking.
func (l *leaderTracker) close() {
	l.stop()
	l.done.Wait()
	l.view().expire()
}
