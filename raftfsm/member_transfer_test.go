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

// Each transfer follows at once on an election or a write, and makes its target the leader.
func TestTransfer_OnSlowDisks(t *testing.T) {
	f := func(name string, sync time.Duration, isSlow func(isTarget bool) bool) {
		t.Run(name, func(t *testing.T) {
			withSlowDisks(t, 3, func(t *testing.T, c *testCluster, disks *slowDisks) {
				for i, target := range c.followers() {
					leader := c.leader().running()
					for _, m := range c.members {
						disks.set(0, m)
						if isSlow(m == target) {
							disks.set(sync, m)
						}
					}
					timeUntilWrite(c, uint64(i+1))

					err := leader.Transfer(t.Context(), target.id)
					if next, _ := leader.Leader(); err != nil || next != target.id {
						t.Fatalf("Transfer(%s) = %v, and %q leads", target.id, err, next)
					}
				}
			})
		})
	}

	f("all", simMaxSync, func(bool) bool { return true })
	f("all, slower than supported", 450*time.Millisecond, func(bool) bool { return true })
	f("only the target", 450*time.Millisecond, func(isTarget bool) bool { return isTarget })
}

// Writes arrive steadily, so the target still has a slow append ahead of it when they stop.
func TestTransfer_OnSlowDisksUnderSteadyWrites(t *testing.T) {
	withSlowDisks(t, 3, func(t *testing.T, c *testCluster, disks *slowDisks) {
		n, target := c.leader().running(), c.followers()[0]
		disks.set(400*time.Millisecond, target)
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			for seq := uint64(1); seq <= 40; seq++ {
				_, _ = n.Ingest(t.Context(), []storage.Batch{testBatch(t, 1, seq, "n", 1)}) // the transfer rejects some
				time.Sleep(50 * time.Millisecond)
			}
		})
		time.Sleep(500 * time.Millisecond)

		err := n.Transfer(t.Context(), target.id)
		if next, _ := n.Leader(); err != nil || next != target.id {
			t.Errorf("Transfer(%s) = %v, and %q leads", target.id, err, next)
		}
	})
}

// No append has shown that the target's disk is slow, and a periodic tick falls due during the election.
func TestTransfer_ToDiskThatHasJustSlowedDown(t *testing.T) {
	withSlowDisks(t, 3, func(t *testing.T, c *testCluster, disks *slowDisks) {
		n, target := c.leader().running(), c.followers()[0]
		timeUntilWrite(c, 1)
		time.Sleep(tickInterval - 400*time.Millisecond)
		disks.set(simMaxSync, target)

		err := n.Transfer(t.Context(), target.id)
		if next, _ := n.Leader(); err != nil || next != target.id {
			t.Errorf("Transfer(%s) = %v, and %q leads", target.id, err, next)
		}
	})
}

// A transfer to a faulty target fails, and keeps the leader from writing no longer than necessary.
func TestTransfer_ToFaultyTargetEndsInTime(t *testing.T) {
	const hang = 20 * time.Second
	f := func(name string, fault func(*testCluster, *slowDisks, *testMember), maxTime, maxRejection time.Duration) {
		t.Run(name, func(t *testing.T) {
			withSlowDisks(t, 3, func(t *testing.T, c *testCluster, disks *slowDisks) {
				n, target := c.leader().running(), c.followers()[0]
				fault(c, disks, target)

				var transfer sync.WaitGroup
				transfer.Go(func() {
					began := time.Now()
					if err := n.Transfer(t.Context(), target.id); err == nil || time.Since(began) > maxTime {
						t.Errorf("Transfer(%s) = %v after %v, want an error within %v", target.id, err, time.Since(began), maxTime)
					}
				})
				time.Sleep(50 * time.Millisecond)
				if took := timeUntilWrite(c, 2); took > maxRejection {
					t.Errorf("writes were rejected for %v, want at most %v", took, maxRejection)
				}
				transfer.Wait()
				disks.set(0, target)
			})
		})
	}

	f("lags and hangs", func(c *testCluster, disks *slowDisks, target *testMember) {
		disks.set(hang, target)
		timeUntilWrite(c, 1)
	}, 2500*time.Millisecond, 50*time.Millisecond)

	f("lags and is down", func(c *testCluster, _ *slowDisks, target *testMember) {
		target.kill()
		timeUntilWrite(c, 1)
	}, 400*time.Millisecond, 50*time.Millisecond)

	f("lags and is cut off", func(c *testCluster, disks *slowDisks, target *testMember) {
		disks.set(hang, target)
		timeUntilWrite(c, 1)
		c.partition(target)
		time.Sleep(time.Second)
	}, 400*time.Millisecond, 50*time.Millisecond)

	f("accepts and hangs", func(_ *testCluster, disks *slowDisks, target *testMember) {
		disks.set(hang, target)
	}, maxCandidacyDelay+100*time.Millisecond, 400*time.Millisecond)

	f("accepts and is cut off", func(c *testCluster, disks *slowDisks, target *testMember) {
		disks.set(simMaxSync, target)
		time.AfterFunc(20*time.Millisecond, func() { c.partition(target) })
	}, time.Second, time.Second)
}

func TestTransfer_EndsAlthoughTheOwnVoteHangs(t *testing.T) {
	withSlowDisks(t, 3, func(t *testing.T, c *testCluster, disks *slowDisks) {
		leader, target := c.leader(), c.followers()[0]
		disks.set(20*time.Second, leader)
		defer disks.set(0, leader)

		began := time.Now()
		err := leader.running().Transfer(t.Context(), target.id)
		if took := time.Since(began); !errors.Is(err, ErrNoLeader) || took > readDeadline+time.Second {
			t.Errorf("Transfer(%s) = %v after %v, want ErrNoLeader within %v", target.id, err, took, readDeadline+time.Second)
		}
	})
}
