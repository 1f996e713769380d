package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

// shortLog makes a member truncate its log at 12 entries.
func shortLog(o *Options) { o.SnapshotEntries, o.TrailingLogs, o.SnapshotInterval = 10, 2, time.Second }

// awaitHolds waits until all running members but the named one hold a long log for it, or,
// for an empty ID, until all have a short log.
func awaitHolds(c *testCluster, id string) {
	c.t.Helper()
	eventually(c.t, 10*time.Second, func() string {
		for _, m := range c.members {
			if m.running() == nil || m.id == id {
				continue
			}
			s := m.running().Status()
			held := len(s.LogHolds) == 1 && s.LogHolds[0].Member == id && s.LogHolds[0].Bytes > 0 && s.LogEntries > 12
			if id != "" && !held || id == "" && (len(s.LogHolds) > 0 || s.LogEntries > 12) {
				return fmt.Sprintf("%s has %d entries and holds %+v, want a hold for %q", m.id, s.LogEntries, s.LogHolds, id)
			}
		}
		return ""
	})
}

// When the absent member returns, the leader is a former follower that has restarted in the
// meantime.
func TestHold_ReturningMemberNeedsNoSnapshot(t *testing.T) {
	inBubble(t, 3, shortLog, func(t *testing.T, c *testCluster) {
		c.ingestMany(1, 1, 30, "n", 1)
		awaitHolds(c, "")
		away, next := c.followers()[0], c.followers()[1]
		time.Sleep(time.Second)
		away.kill()
		c.ingestMany(1, 31, 60, "n", 1)
		awaitHolds(c, away.id)
		next.kill()
		next.start()
		c.ingestMany(1, 61, 90, "n", 1)
		awaitHolds(c, away.id)
		if err := c.leader().running().Transfer(t.Context(), next.id); err != nil {
			t.Fatal(err)
		}
		n := away.start()
		c.awaitCounts(map[string]uint64{"n": 90})
		if installs := n.Stats().Installs; installs != 0 {
			t.Errorf("%d snapshots were installed, want 0", installs)
		}
		awaitHolds(c, "")
	})
}

// The truncator's own snapshot keeps entries for other members. A concurrent Snapshot must not keep them.
func TestSnapshot_IgnoresAConcurrentHold(t *testing.T) {
	inBubble(t, 1, func(o *Options) { o.TrailingLogs = 1 }, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		for round := range uint64(30) {
			c.ingestMany(1, 3*round+1, 3*round+3, "n", 1)
			last := n.raft.LastIndex()

			held := make(chan error)
			go func() { held <- n.truncator.snapshotKeepingLogFrom(t.Context(), n.logStore.CachedFirstIndex()) }()
			if err := errors.Join(n.Snapshot(t.Context()), <-held); err != nil {
				t.Fatal(err)
			}

			if first := n.logStore.CachedFirstIndex(); first < last {
				t.Fatalf("round %d: the log begins at entry %d after Snapshot, want %d", round, first, last)
			}
		}
	})
}

func TestHold_Ends(t *testing.T) {
	const hold = 20 * time.Second
	for name, end := range map[string]func(*testing.T, *testCluster, *testDisks, *testMember){
		"time limit": func(*testing.T, *testCluster, *testDisks, *testMember) { time.Sleep(hold) },
		"disk near its reserve": func(_ *testing.T, c *testCluster, disks *testDisks, _ *testMember) {
			disks.set(testMinFree+1000, c.members...)
		},
		"member removed": func(t *testing.T, c *testCluster, _ *testDisks, away *testMember) {
			if err := c.leader().running().Remove(t.Context(), away.id); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			var disks testDisks
			tune := func(o *Options) { shortLog(o); disks.tune(o); o.HoldLog = hold }
			inBubble(t, 3, tune, func(t *testing.T, c *testCluster) {
				away := c.followers()[0]
				away.kill()
				c.ingestMany(1, 1, 30, "n", 1)
				awaitHolds(c, away.id)
				end(t, c, &disks, away)
				awaitHolds(c, "")

				// Once the member needs a snapshot anyway, the log is not held again.
				disks.set(1<<40, c.members...)
				c.ingestMany(1, 31, 60, "n", 1)
				awaitHolds(c, "")
			})
		})
	}
}

func TestHold_SizeLimitEndsItAndTheFileShrinks(t *testing.T) {
	testenv.Long(t)
	tune := func(o *Options) { o.SnapshotBytes, o.TrailingLogs, o.SnapshotInterval = 128<<10, 2, time.Second }
	inBubble(t, 3, tune, func(t *testing.T, c *testCluster) {
		away, leader := c.followers()[0], c.leader().running()
		away.kill()
		fileBytes := func() int64 { return fileops.Size(filepath.Join(leader.dir, raftlog.FileName)) }
		batch := wideBatch(t, 1, 140<<10) // duplicates of this batch fill the log, but not the state
		var held []int64
		for len(held) == 0 || len(leader.Status().LogHolds) > 0 {
			c.ingest(batch)
			time.Sleep(2 * time.Second)
			for _, h := range leader.Status().LogHolds {
				if h.Bytes > h.LimitBytes || len(held) > 50 {
					t.Fatalf("hold %+v after %d entries", h, len(held))
				}
				held = append(held, fileBytes())
			}
		}
		time.Sleep(2 * time.Second)
		if before, after := slices.Max(held), fileBytes(); after > before/2 {
			t.Errorf("raft.db has %d bytes after the hold and had %d, want half at most", after, before)
		}
		n := away.start()
		awaitCatchUp(t, c, n)
		if n.Stats().Installs != 1 {
			t.Errorf("%d snapshots were installed, want 1", n.Stats().Installs)
		}
	})
}

// The log is held for a member that is low on disk space, because a snapshot is least likely to fit
// there.
func TestHold_ForAMemberLowOnDisk(t *testing.T) {
	var disks testDisks
	inBubble(t, 3, func(o *Options) { shortLog(o); disks.tune(o) }, func(t *testing.T, c *testCluster) {
		short := c.followers()[0]
		disks.set(0, short)
		c.ingestMany(1, 1, 30, "n", 1)
		awaitHolds(c, short.id)
		disks.set(testMinFree, short)
		c.awaitCounts(map[string]uint64{"n": 30})
		if installs := short.running().Stats().Installs; installs != 0 {
			t.Errorf("%d snapshots were installed, want 0", installs)
		}
	})
}

// pausedFSM applies nothing while paused is set.
type pausedFSM struct {
	raft.BatchingFSM
	paused *atomic.Bool
}

func (f pausedFSM) ApplyBatch(entries []*raft.Log) []any {
	for f.paused.Load() {
		time.Sleep(100 * time.Millisecond)
	}
	return f.BatchingFSM.ApplyBatch(entries)
}

func TestInbox_BacklogOfTheStateMachineIsBounded(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		m := c.followers()[0]
		m.stop()
		var paused atomic.Bool
		defer paused.Store(false)
		n := m.start(func(o *Options) {
			o.maxUnappliedBytes = 1000
			o.wrapFSM = func(f raft.FSM) raft.FSM { return pausedFSM{f.(raft.BatchingFSM), &paused} }
		})
		c.ingestMany(1, 1, 1, "n", 1)
		awaitCatchUp(t, c, n)
		paused.Store(true)
		for seq := range uint64(40) {
			c.ingest(testBatch(t, 1, seq+2, "n", 1))
			time.Sleep(10 * time.Millisecond)
		}
		if _, queued := n.logStore.SizeFrom(n.logStore.Committed() + 1); queued > 1500 {
			t.Errorf("%d bytes wait for the state machine, want 1000 and one request", queued)
		}
		paused.Store(false)
		c.awaitCounts(map[string]uint64{"n": 41})
	})
}

// responseDroppingTransport delivers appends to one address, but loses their responses.
type responseDroppingTransport struct {
	*raft.InmemTransport
	target *atomic.Value
}

func (d responseDroppingTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	err := d.InmemTransport.AppendEntries(id, to, req, resp)
	if len(req.Entries) > 0 && d.target.Load() == string(to) {
		return errors.New("response lost")
	}
	return err
}

// A follower truncates entries that the leader believes it lacks. It then rejects every append, and
// Raft sends no snapshot while the leader has the first entry of the log.
func TestHold_FirstEntryIsNotKeptForAStuckFollower(t *testing.T) {
	var target atomic.Value
	tune := func(o *Options) {
		o.TrailingLogs, o.SnapshotEntries = 1, 100
		open := o.Transport
		o.Transport = func(id Identity) (raft.Transport, error) {
			inner, err := open(id)
			return responseDroppingTransport{inner.(*raft.InmemTransport), &target}, err
		}
	}
	inBubble(t, 3, tune, func(t *testing.T, c *testCluster) {
		follower := c.followers()[0]
		target.Store(follower.addr)
		c.ingestMany(1, 1, 5, "n", 1)
		c.awaitCounts(map[string]uint64{"n": 5})
		snapshot(t, follower)
		target.Store("")
		c.ingestMany(1, 6, 120, "n", 1)
		time.Sleep(time.Minute)
		c.awaitCounts(map[string]uint64{"n": 120})
	})
}

// A second snapshot would replace the index from which the first must keep the log.
func TestTruncator_TakesOneSnapshotAtATime(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		truncator := c.leader().running().truncator
		truncator.snapshotSlot <- struct{}{}
		defer func() { <-truncator.snapshotSlot }()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := truncator.snapshotKeepingLogFrom(ctx, 0); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("snapshot during another = %v, want it to wait", err)
		}
	})
}
