package raftfsm

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// singleCopyPeers delivers only one copy of a state file, so that no later attempt hides the outcome of the first.
type singleCopyPeers struct {
	memPeers
	isUsed *atomic.Bool
	sentBy chan<- string   // receives the address of the source, when the copy has arrived
	resume <-chan struct{} // the download ends when it is closed
}

func (p singleCopyPeers) Backup(ctx context.Context, addr string, w io.Writer) error {
	if p.isUsed.Swap(true) {
		return errors.New("the test allows only one copy")
	}
	err := p.memPeers.Backup(ctx, addr, w)
	p.sentBy <- addr

	select {
	case <-p.resume:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// singleCopyRepair is a repairTest in which one follower gets a single copy.
type singleCopyRepair struct {
	*repairTest
	bad       *testMember
	lagsAt    atomic.Pointer[string] // the address that gets heartbeats, but no entries
	sentBy    chan string
	resumeBad chan struct{}
}

func startSingleCopyRepair(t *testing.T) *singleCopyRepair {
	t.Helper()
	r := &singleCopyRepair{repairTest: new(repairTest), sentBy: make(chan string, 1), resumeBad: make(chan struct{})}
	r.testCluster = startInmemCluster(t, 3, func(o *Options) {
		o.Peers = tamperingPeers{o.Peers.(memPeers), r.repairTest}
		dropAppends(func(to raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
			addr := r.lagsAt.Load()
			return addr != nil && *addr == string(to) && len(req.Entries) > 0
		})(o)
	})
	r.blockRepairs() // of the other members

	r.bad = r.followers()[0]
	r.bad.stop()
	r.bad.start(func(o *Options) { o.Peers = singleCopyPeers{memPeers{r.bad}, new(atomic.Bool), r.sentBy, r.resumeBad} })

	r.write(3)
	r.wantHealthy()
	return r
}

// downloadCopy damages the follower, and returns the source of its copy. The repair continues at close(r.resumeBad).
func (r *singleCopyRepair) downloadCopy() (source *testMember) {
	r.t.Helper()
	r.damageRow(r.bad)

	select {
	case addr := <-r.sentBy:
		return r.byAddr[addr]
	case <-time.After(time.Minute):
		r.t.Fatal("the damaged member has requested no copy")
		return nil
	}
}

// Raft does not know of the repair, so the state machine must not get ahead of the local log.
func TestRepair_InstallsACopyOnlyWhenTheLogHasCommittedIt(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lag         time.Duration
		wantRepairs uint64
	}{
		"the entries arrive late":     {repairStallTimeout / 10, 1},
		"the entries arrive too late": {2 * repairStallTimeout, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r := startSingleCopyRepair(t)
				r.lagsAt.Store(&r.bad.addr)
				r.write(3)
				time.Sleep(time.Second) // the other follower may be the source, and applies the writes too

				r.downloadCopy()
				close(r.resumeBad)
				time.Sleep(c.lag)

				n := r.bad.running()
				applied := appliedIndex(n.db)
				if committed := n.logStore.Committed(); applied > committed {
					t.Errorf("the state file is at entry %d, want at most the committed entry %d", applied, committed)
				}
				r.wantRepairs(r.bad, 0)

				r.lagsAt.Store(nil)
				time.Sleep(repairStallTimeout)
				r.wantRepairs(r.bad, c.wantRepairs)
			})
		})
	}
}

// A restarted source may have been restored into another epoch, and a file does not name its epoch.
func TestRepair_ProbesTheSourceAgainAfterTheCopy(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change      func(*singleCopyRepair, *testMember)
		wantRepairs uint64
	}{
		"unchanged": {func(r *singleCopyRepair, _ *testMember) { r.write(1) }, 1},
		"damaged":   {(*singleCopyRepair).damageRow, 0},
		"restarted": {func(r *singleCopyRepair, source *testMember) {
			source.kill()
			r.must(source.start().WaitReady(r.t.Context()))
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r := startSingleCopyRepair(t)
				source := r.downloadCopy()

				c.change(r, source)
				close(r.resumeBad)
				time.Sleep(10 * time.Second)

				r.wantRepairs(r.bad, c.wantRepairs)
			})
		})
	}
}
