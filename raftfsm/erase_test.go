package raftfsm

import (
	"errors"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage"
)

// deleteNodeA leaves the node a, which has the number 0, without values.
func (c *testCluster) deleteNodeA() {
	c.t.Helper()
	c.ingestMany(1, 1, 1, "a", 5)
	c.ingestMany(2, 1, 1, "b", 2)
	if _, err := c.leader().running().Delete(c.t.Context(), Delete{Metric: "m", Nodes: []string{"a"}}); err != nil {
		c.t.Fatal(err)
	}
}

func TestEraseUnusedNames_ReachesEveryMember(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.deleteNodeA()
		absent := c.followers()[0]
		absent.kill()
		if _, err := c.followers()[0].running().EraseUnusedNames(t.Context(), nil); !errors.As(err, new(NotLeaderError)) {
			t.Errorf("EraseUnusedNames at a follower: %v, want a NotLeaderError", err)
		}

		leader := c.leader().running()
		got, err := leader.EraseUnusedNames(t.Context(), nil)
		if want := (Erasure{Index: appliedIndex(leader.db), Nodes: 1}); err != nil || got != want {
			t.Errorf("EraseUnusedNames = %+v, %v; want %+v", got, err, want)
		}

		// The retry is still a duplicate, and the returning node counts from zero.
		absent.start()
		c.ingestMany(1, 1, 2, "a", 5)
		c.awaitCounts(map[string]uint64{"a": 5, "b": 2})
	})
}

func TestCommitErase_EndsWithItsTerm(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.ingestMany(1, 1, 1, "a", 5)
		leader := c.leader().running()
		_, err := leader.commitErase(t.Context(), leader.raft.CurrentTerm()-1, func() erasure.Names { return erasure.Names{Nodes: []uint32{0}} })
		if !errors.Is(err, ErrNoLeader) {
			t.Errorf("commitErase in a past term: %v, want ErrNoLeader", err)
		}
		c.awaitCounts(map[string]uint64{"a": 5})
	})
}

func TestCommitErase_ChoosesAfterAllEarlierEntries(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.ingestMany(1, 1, 1, "a", 5)
		leader := c.leader().running()

		// The write is in the log, but cannot be applied for a while.
		leader.fsm.lock()
		go func() { _, _ = leader.Ingest(t.Context(), []storage.Batch{testBatch(t, 1, 2, "a", 5)}) }()
		time.Sleep(50 * time.Millisecond)
		time.AfterFunc(50*time.Millisecond, leader.fsm.unlock)

		_, err := leader.commitErase(t.Context(), leader.raft.CurrentTerm(), func() erasure.Names {
			if applied, last := appliedIndex(leader.db), leader.raft.LastIndex(); applied != last {
				t.Errorf("the names are chosen at entry %d of %d", applied, last)
			}
			return erasure.Names{}
		})
		if err != nil {
			t.Error(err)
		}
	})
}

func TestCommitErase_ChoosesNothingWhileEntriesAreNotApplied(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.ingestMany(1, 1, 1, "a", 5)
		leader := c.leader().running()

		// The state machine is suspended while the command waits for the write before it.
		leader.fsm.lock()
		go func() { _, _ = leader.Ingest(t.Context(), []storage.Batch{testBatch(t, 1, 2, "a", 5)}) }()
		time.Sleep(50 * time.Millisecond)
		time.AfterFunc(50*time.Millisecond, func() {
			leader.fsm.suspended.Store(true)
			leader.fsm.unlock()
		})

		_, _ = leader.commitErase(t.Context(), leader.raft.CurrentTerm(), func() erasure.Names {
			t.Error("the names are chosen although a write is not applied")
			return erasure.Names{}
		})
	})
}
