package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// The removal of the leader reaches no other member, and then one member fails. Once it is back, the cluster must
// elect a leader, keep its values and complete the removal.
func TestRemove_LeaderSurvivesACrashAtEachStep(t *testing.T) {
	f := func(size, requests int, victim string) {
		t.Run(fmt.Sprintf("%d members/%s fails after %d requests", size, victim, requests), func(t *testing.T) {
			var isDropping atomic.Bool
			isChange := func(entry *raft.Log) bool { return entry.Type == raft.LogConfiguration }
			dropChanges := dropAppends(func(_ raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
				return isDropping.Load() && slices.ContainsFunc(req.Entries, isChange)
			})

			inBubble(t, size, dropChanges, func(t *testing.T, c *testCluster) {
				c.ingest(testBatch(t, 1, 1, "n", 5))
				removed := c.leader()
				isDropping.Store(true)
				for range requests {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					_ = c.leader().running().Remove(ctx, removed.id) // it may not be able to commit
					cancel()
				}

				failed := removed
				if victim == "another" {
					failed = c.members[(slices.Index(c.members, removed)+1)%size]
				}
				failed.kill()
				time.Sleep(2 * time.Second)
				isDropping.Store(false)
				failed.start()

				c.remove(removed)
				removed.kill()
				c.ingest(testBatch(t, 1, 2, "n", 3))
				c.awaitCounts(map[string]uint64{"n": 8})
				if got := c.leader().running().Members(); len(got) != size-1 {
					t.Errorf("Members = %+v, want %d", got, size-1)
				}
			})
		})
	}
	for _, size := range []int{2, 3} {
		for _, requests := range []int{1, 2} { // the first transfers the leadership, and the second removes
			f(size, requests, "the removed member")
			f(size, requests, "another")
		}
	}
}

func TestRemove_LeaderNamesItsSuccessor(t *testing.T) {
	inBubble(t, 2, nil, func(t *testing.T, c *testCluster) {
		leader, next := c.leader().running(), c.followers()[0]
		if err, want := leader.Remove(t.Context(), leader.ID()), (NotLeaderError{Leader: next.addr}); !errors.Is(err, want) {
			t.Errorf("Remove of the leader = %v, want %v", err, want)
		}
	})
}

func TestRemove_LeaderStaysIfItsTransferFails(t *testing.T) {
	var isDropping atomic.Bool
	dropEntries := dropAppends(func(_ raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
		return isDropping.Load() && len(req.Entries) > 0
	})
	inBubble(t, 2, dropEntries, func(t *testing.T, c *testCluster) {
		leader := c.leader().running()
		isDropping.Store(true)
		go func() { _, _ = leader.Ingest(t.Context(), []storage.Batch{testBatch(t, 1, 1, "n", 5)}) }()
		synctest.Wait()

		err := leader.Remove(t.Context(), leader.ID())
		if !errors.Is(err, ErrQuorum) || errors.Is(err, ErrNoLeader) {
			t.Fatalf("Remove of the leader = %v, want ErrQuorum and no retry", err)
		}
		for _, want := range []string{"did not receive the latest log entries", "repeat the removal"} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("Remove of the leader = %v, want %q", err, want)
			}
		}
		if !leader.IsLeader() || len(leader.Members()) != 2 {
			t.Errorf("leads: %t, with %d members; want true and 2", leader.IsLeader(), len(leader.Members()))
		}
	})
}
