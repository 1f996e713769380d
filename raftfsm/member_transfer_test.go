package raftfsm

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A leader twice fails to transfer leadership to a follower whose disk hangs, and then steps down.
// When it leads again, it must accept writes (hashicorp/raft#696).
func TestTransfer_FailuresDoNotBlockALaterTerm(t *testing.T) {
	testenv.Long(t)
	for range 6 { // Raft chooses at random between the events that lead to the fault
		t.Run("", func(t *testing.T) { bubble(t, testFailedTransfersBeforeStepDown) })
	}
}

func testFailedTransfersBeforeStepDown(t *testing.T) {
	var hanging atomic.Pointer[string] // ID of the member whose appends hang
	c := startCluster(t, 3, func(o *Options) {
		id := o.ID
		o.beforeAppend = func() {
			for h := hanging.Load(); h != nil && *h == id; h = hanging.Load() {
				time.Sleep(10 * time.Millisecond)
			}
		}
	})
	leader, target := c.leader(), c.followers()[0]
	n := leader.running()
	hanging.Store(&target.id)
	c.ingest(testBatch(t, 1, 1, "n", 1))
	for range 2 {
		if err := n.Transfer(t.Context(), target.id); err == nil {
			t.Fatal("Transfer to a member whose disk hangs = nil, want an error")
		}
	}
	c.partition(leader)
	time.Sleep(time.Second)
	hanging.Store(nil)
	c.heal()

	eventually(t, time.Minute, func() string {
		for _, m := range c.members {
			if m != leader && m.running().IsLeader() {
				if err := m.running().Transfer(t.Context(), leader.id); err != nil {
					return err.Error()
				}
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := n.Ingest(ctx, []storage.Batch{testBatch(t, 1, 2, "n", 1)}); err != nil {
			return "the former leader rejects a write: " + err.Error()
		}
		return ""
	})
}

// In an idle cluster, nothing else makes Raft resend the entries that a member missed while it was
// down.
func TestTransfer_ToMemberThatHasJustRestarted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		n, target := c.leader().running(), c.followers()[0]
		time.Sleep(time.Second)
		target.kill()
		time.Sleep(100 * time.Millisecond)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(time.Second)
		target.start()
		c.ready()
		if err := n.Transfer(t.Context(), target.id); err != nil || c.leader() != target {
			t.Errorf("Transfer(%s) = %v, and %s leads", target.id, err, c.leader().id)
		}
	})
}

func TestTransfer_RetriesEveryFailedAppend(t *testing.T) {
	var failuresLeft atomic.Int32
	var address atomic.Pointer[string]
	tune := dropAppends(func(to raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
		target := address.Load()
		return target != nil && *target == string(to) && len(req.Entries) > 0 && failuresLeft.Add(-1) >= 0
	})
	inBubble(t, 3, tune, func(t *testing.T, c *testCluster) {
		time.Sleep(time.Second)
		n, target := c.leader().running(), c.followers()[0]
		failuresLeft.Store(3)
		address.Store(&target.addr)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		if err := n.Transfer(t.Context(), target.id); err != nil {
			t.Errorf("Transfer(%s): %v", target.id, err)
		}
	})
}

// slowAppends returns options that delay each append of the member whose ID is in slowID.
func slowAppends(slowID *atomic.Pointer[string], delay time.Duration) func(*Options) {
	return func(o *Options) {
		id := o.ID
		o.beforeAppend = func() {
			if slow := slowID.Load(); slow != nil && *slow == id {
				time.Sleep(delay)
			}
		}
	}
}

// Writes arrive faster than the target appends, so it has the whole log only once they are rejected.
func TestTransfer_UnderSteadyWrites(t *testing.T) {
	var slowID atomic.Pointer[string]
	inBubble(t, 3, slowAppends(&slowID, 20*time.Millisecond), func(t *testing.T, c *testCluster) {
		n, target := c.leader().running(), c.followers()[0]
		slowID.Store(&target.id)
		var writer sync.WaitGroup
		writer.Go(func() {
			for seq := uint64(1); seq <= 200; seq++ {
				if _, err := n.Ingest(t.Context(), []storage.Batch{testBatch(t, 1, seq, "n", 1)}); err != nil && !errors.As(err, new(NotLeaderError)) {
					t.Errorf("Ingest(%d) = %v, want success or a NotLeaderError", seq, err)
				}
				time.Sleep(5 * time.Millisecond)
			}
		})
		time.Sleep(100 * time.Millisecond)
		if err := n.Transfer(t.Context(), target.id); err != nil {
			t.Errorf("Transfer(%s): %v", target.id, err)
		}
		writer.Wait()
	})
}

// The target has time for only one append within the election timeout of 300 ms, so the transfer
// must not add an entry of its own.
func TestTransfer_ToMemberWithSlowDisk(t *testing.T) {
	var slowID atomic.Pointer[string]
	inBubble(t, 3, slowAppends(&slowID, 220*time.Millisecond), func(t *testing.T, c *testCluster) {
		time.Sleep(time.Second)
		n, target := c.leader().running(), c.followers()[0]
		slowID.Store(&target.id)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		if err := n.Transfer(t.Context(), target.id); err != nil {
			t.Errorf("Transfer(%s): %v", target.id, err)
		}
	})
}

// In an idle cluster, no append follows a snapshot to show that the target has the whole log.
func TestTransfer_ToMemberThatHasJustInstalledASnapshot(t *testing.T) {
	inBubble(t, 3, oneTrailing, func(t *testing.T, c *testCluster) {
		old, leader, target := c.leader(), c.followers()[0], c.followers()[1]
		target.kill()
		c.ingestMany(1, 1, 5, "n", 1)
		time.Sleep(time.Second) // let the next leader apply the batches
		snapshot(t, leader)
		// Use a new leader, whose last append to the target is rejected instead of failing.
		if err := old.running().Transfer(t.Context(), leader.id); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		n := target.start()
		eventually(t, 20*time.Second, func() string {
			if n.counters.snapshotsInstalled.Load() == 0 {
				return "the target has installed no snapshot"
			}
			return ""
		})
		if err := leader.running().Transfer(t.Context(), target.id); err != nil {
			t.Errorf("Transfer(%s): %v", target.id, err)
		}
	})
}
