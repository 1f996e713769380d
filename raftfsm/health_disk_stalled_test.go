package raftfsm

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// stuckDisk makes the appends of one member hang.
type stuckDisk struct {
	mu       sync.Mutex // guards the fields below
	id       string
	released chan struct{}
}

func (d *stuckDisk) beforeAppend(id string) {
	d.mu.Lock()
	stuck, back := d.id == id, d.released
	d.mu.Unlock()
	if stuck {
		<-back
	}
}

func (d *stuckDisk) stall(id string) (release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	back := make(chan struct{})
	d.id, d.released = id, back
	return func() {
		d.mu.Lock()
		d.id = ""
		d.mu.Unlock()
		close(back)
	}
}

// Raft would keep sending heartbeats for a leader whose disk hangs. The other members must still
// elect a leader that can write.
func TestStall_LeaderLosesLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startInmemCluster(t, 3, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.beforeAppend(id) }
		})
		c.ingest(testBatch(t, 1, 1, "n", 1))
		old := c.leader()
		release := sync.OnceFunc(disk.stall(old.id))
		t.Cleanup(release)
		began := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), stallAfter+time.Second)
		defer cancel()
		if _, err := old.running().Ingest(ctx, []storage.Batch{testBatch(t, 1, 2, "n", 1)}); !errors.Is(err, ErrIndeterminate) {
			t.Errorf("a batch that hangs in the log = %v, want ErrIndeterminate", err)
		}
		if out := c.ingest(testBatch(t, 1, 2, "n", 1)); out.Status != storage.Applied {
			t.Errorf("the same batch at the next leader is %v, want applied", out.Status)
		}
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("writes went on after %v", took)
		}
		if next := c.leader(); next == old {
			t.Error("the member with the stalled disk leads")
		}
		n := old.running()
		if n.IsLeader() || !slices.Contains(n.Status().Alarms, "disk_stalled") {
			t.Errorf("the old leader says it leads: %v, alarms %v", n.IsLeader(), n.Status().Alarms)
		}
		var not NotLeaderError
		if _, err := n.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, 3, "n", 1)}); !errors.As(err, &not) {
			t.Errorf("a batch at the old leader = %v, want a NotLeaderError", err)
		}
		if got, err := queryCount(t, n, window.Linearizable, time.Second); err == nil && got != 2 {
			t.Errorf("the old leader answers %d, want 2 or an error", got)
		}
		release()
		c.awaitCounts(map[string]uint64{"n": 2})
		if a := n.Status().Alarms; slices.Contains(a, "disk_stalled") {
			t.Errorf("alarms with the disk back: %v", a)
		}
	})
}

// A deposed leader must not send entries of its successor. After a restart, the receiver would
// conclude that its raft.db is outdated.
func TestTransport_SendsNoEntriesOfALaterTerm(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		req := &raft.AppendEntriesRequest{Term: 8, Entries: []*raft.Log{{Index: 1, Term: 8}, {Index: 2, Term: 9}}}
		if err := c.leader().running().trans.AppendEntries("b", "b:1", req, new(raft.AppendEntriesResponse)); !errors.Is(err, errDeposed) {
			t.Errorf("an entry of term 9 under term 8: %v, want errDeposed", err)
		}
	})
}

// A disk that is merely slow is not stalled.
func TestStall_SlowDiskKeepsLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var slow atomic.Bool
		c := startInmemCluster(t, 1, func(o *Options) {
			o.beforeAppend = func() {
				if slow.Load() {
					time.Sleep(stallAfter - time.Millisecond)
				}
			}
		})
		n := c.leader().running()
		slow.Store(true)
		for seq := uint64(1); seq <= 10; seq++ {
			if _, err := n.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, seq, "n", 1)}); err != nil {
				t.Errorf("batch %d on a slow disk: %v", seq, err)
			}
		}
		if a := n.Status().Alarms; len(a) != 0 || !n.IsLeader() {
			t.Errorf("on a slow disk: leader %v, alarms %v", n.IsLeader(), a)
		}
	})
}
