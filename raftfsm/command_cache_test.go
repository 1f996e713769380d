package raftfsm

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

// A removal is retried before the first attempt is applied, and again at the next leader. Both
// retries succeed.
func TestRemove_Repeated(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		for _, m := range c.members { // commands replayed after a restart must be cached too
			m.stop()
		}
		c.startAll()
		first, gone, next := c.leader().running(), c.followers()[0], c.followers()[1]
		order := func(n *Node) <-chan error {
			done := make(chan error, 1)
			asked := time.Now()
			go func() { done <- n.Remove(Repeated(t.Context(), time.Since(asked)), gone.id) }()
			return done
		}
		first.fsm.lock() // block the state machine
		once := order(first)
		eventually(t, 5*time.Second, func() string {
			if slices.ContainsFunc(first.currentServers(), func(s raft.Server) bool { return s.Address == raft.ServerAddress(gone.addr) }) {
				return "the member is in the configuration"
			}
			return ""
		})
		again := order(first)
		synctest.Wait()
		first.fsm.unlock()
		for _, done := range []<-chan error{once, again} {
			if err := <-done; err != nil {
				t.Errorf("Remove at the first leader = %v", err)
			}
		}
		if err := first.Transfer(t.Context(), next.id); err != nil {
			t.Fatal(err)
		}
		if err := <-order(c.leader().running()); err != nil {
			t.Errorf("Remove at the next leader = %v", err)
		}
		if err := c.leader().running().Remove(t.Context(), gone.id); !errors.Is(err, ErrUnknownMember) {
			t.Errorf("Remove requested once more = %v, want ErrUnknownMember", err)
		}
	})
}

func TestCommandCache_MatchesCommandIDsIfBothHaveOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := commandCache{clockMs: func() int64 { return time.Now().UnixMilli() }}
		c.add(appliedCommand{cacheKey: "key", index: 1, commandID: 7, clockMs: c.clockMs()})
		c.add(appliedCommand{cacheKey: "key", index: 2, clockMs: c.clockMs()})
		time.Sleep(time.Minute)
		c.add(appliedCommand{cacheKey: "key", index: 3, clockMs: c.clockMs()})
		c.add(appliedCommand{cacheKey: "key", index: 4, commandID: 7, clockMs: c.clockMs()})
		c.add(appliedCommand{cacheKey: "key", index: 5, commandID: 8, clockMs: c.clockMs()})
		c.add(appliedCommand{cacheKey: "other", index: 6, commandID: 7, clockMs: c.clockMs()})

		for id, want := range map[commandid.ID][]uint64{7: {1, 3, 4, 6}, 8: {3, 5}, commandid.None: {3, 4, 5}} {
			attempts, _ := c.earlierAttempts(Repeated(commandid.NewContext(t.Context(), id), 0), "key", 7)
			if got := lists.Map(attempts, func(a appliedCommand) uint64 { return a.index }); !slices.Equal(got, want) {
				t.Errorf("the attempts of command %d are the entries %v, want %v", id, got, want)
			}
		}
	})
}
