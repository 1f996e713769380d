package forward

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Leader is an immutable view of the leader. ID and Address are empty while no leader is known.
type Leader struct {
	ID, Address string
	Since       time.Time // a pause without any leader does not count as a change

	// Changed is cancelled when the leader changes, which makes this value outdated.
	Changed       context.Context
	signalChanged context.CancelFunc
}

// leaderTracker follows leader changes, so that requests can look up the leader or wait for a new
// one.
type leaderTracker struct {
	current   atomic.Pointer[Leader]
	lastKnown *Leader // the latest value with an ID, or nil; only setLeader uses it
	stop      context.CancelFunc
	wg        sync.WaitGroup
}

// startLeaderTracker starts a goroutine that follows leader changes. The first argument returns the
// current leader. The second returns a channel that is closed when the leader may have changed.
func startLeaderTracker(leader func() (id, address string), changed func() <-chan struct{}) *leaderTracker {
	ctx, stop := context.WithCancel(context.Background())
	l := &leaderTracker{stop: stop}
	l.setLeader(leader())
	l.wg.Go(func() {
		for {
			next := changed()
			id, address := leader()
			if v := l.currentLeader(); id != v.ID || address != v.Address {
				l.setLeader(id, address)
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

func (l *leaderTracker) currentLeader() *Leader { return l.current.Load() }

func (l *leaderTracker) setLeader(id, address string) {
	v := &Leader{ID: id, Address: address, Since: time.Now()}
	if id != "" {
		if l.lastKnown != nil && l.lastKnown.ID == id { // as after a stall of its disk
			v.Since = l.lastKnown.Since
		}
		l.lastKnown = v
	}

	v.Changed, v.signalChanged = context.WithCancel(context.Background())
	if old := l.current.Swap(v); old != nil {
		old.signalChanged()
	}
}

// close stops tracking and wakes all waiters.
func (l *leaderTracker) close() {
	l.stop()
	l.wg.Wait()
	l.currentLeader().signalChanged()
}
