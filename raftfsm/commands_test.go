package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestSetRetention_ReachesEveryMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		leader := c.leader().running()
		tiers := slices.Clone(window.StandardTiers())
		tiers[0].KeepNode, tiers[0].KeepFleet = 3600, 7200
		var notLeader NotLeaderError
		if err := c.followers()[0].running().SetRetention(t.Context(), tiers); !errors.As(err, &notLeader) {
			t.Errorf("SetRetention on a follower = %v, want a NotLeaderError", err)
		}
		var bad *window.InputError
		if err := leader.SetRetention(t.Context(), tiers[1:]); !errors.As(err, &bad) || bad.Field != "retention" {
			t.Errorf("SetRetention with other widths = %v, want an InputError in retention", err)
		}
		shrunk := slices.Clone(tiers)
		shrunk[1].KeepNode = 60
		if err := leader.SetRetention(t.Context(), shrunk); !errors.As(err, &bad) {
			t.Errorf("SetRetention that shrinks = %v, want an InputError", err)
		}
		if err := leader.SetRetention(t.Context(), tiers); err != nil {
			t.Fatalf("SetRetention = %v", err)
		}
		if got, _ := leader.Store().Cluster(); !slices.Equal(got.Tiers, tiers) {
			t.Errorf("the leader keeps\n%v, want\n%v", got.Tiers, tiers)
		}
		for _, m := range c.members {
			eventually(t, 10*time.Second, func() string {
				if got, _ := m.running().Store().Cluster(); !slices.Equal(got.Tiers, tiers) {
					return fmt.Sprintf("%s keeps\n%v", m.id, got.Tiers)
				}
				return ""
			})
		}
	})
}

func TestAcceptClock_ResumesRetention(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var ahead atomic.Int64
		c := startInmemCluster(t, 1, func(o *Options) {
			o.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		n := c.leader().running()
		before := n.ClockMs()
		ahead.Store(int64(2 * time.Hour))
		c.ingest(testBatch(t, 1, 1, "node", 1))
		if ms, held := n.Store().ClockHeld(); !held || ms > before+time.Hour.Milliseconds() {
			t.Errorf("after a jump of two hours ClockHeld = %d, %v, want it held at about %d", ms, held, before)
		}
		if err := n.AcceptClock(context.Background()); err != nil {
			t.Fatalf("AcceptClock = %v", err)
		}
		if ms, held := n.Store().ClockHeld(); held || ms < before+2*time.Hour.Milliseconds() {
			t.Errorf("after AcceptClock ClockHeld = %d, %v, want the log clock", ms, held)
		}
	})
}

// After all members' clocks were years ahead and have been corrected, the log clock is set back
// under load, and every batch is ingested once.
func TestSetClock_AfterWrongClocks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var ahead atomic.Int64
		years := 10 * 365 * 24 * time.Hour
		c := startInmemCluster(t, 3, func(o *Options) {
			o.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		c.ingest(testBatch(t, 1, 1, "node", 1))
		ahead.Store(int64(years))
		future := time.Now().Add(years / 2).UnixMilli()
		seq := uint64(1)
		next := func() {
			seq++
			c.ingest(testBatch(t, 1, seq, "node", 1))
		}
		eventually(t, 20*time.Second, func() string {
			next()
			if ms := c.leader().running().ClockMs(); ms < future {
				return fmt.Sprintf("log clock at %d", ms)
			}
			return ""
		})
		ahead.Store(0)
		var bad *ClockError
		eventually(t, 20*time.Second, func() string {
			n := c.leader().running()
			next()
			if clock := n.Clock(); !clock.Known || clock.QuorumMs > future {
				return fmt.Sprintf("clocks of the members: %+v", clock)
			}
			if err := n.SetClock(t.Context(), time.Now().Add(-time.Hour).UnixMilli()); !errors.As(err, &bad) {
				return fmt.Sprintf("SetClock an hour off = %v, want a ClockError", err)
			}
			now := time.Now().UnixMilli()
			if err := n.SetClock(t.Context(), now); err != nil {
				return fmt.Sprintf("SetClock = %v", err)
			}
			if err := n.SetClock(t.Context(), now); !errors.As(err, &bad) {
				t.Errorf("SetClock again = %v, want a ClockError", err)
			}
			if err := n.SetClock(Repeated(t.Context(), time.Second), now); err != nil {
				t.Errorf("SetClock, repeated since its response was lost = %v", err)
			}
			return ""
		})
		n := c.leader().running()
		for range 20 {
			next()
		}
		if off := time.Since(time.UnixMilli(n.ClockMs())).Abs(); off > time.Minute {
			t.Errorf("log clock %v off the present after it was put back", off)
		}
		if clock := n.Clock(); clock.Held || clock.ExpiryMs != clock.LogMs {
			t.Errorf("Clock = %+v, want not held", clock)
		}
		if err := n.SetClock(t.Context(), n.ClockMs()+1000); !errors.As(err, &bad) {
			t.Errorf("SetClock forward = %v, want a ClockError", err)
		}
		if err := c.followers()[0].running().SetClock(t.Context(), 0); !errors.As(err, new(NotLeaderError)) {
			t.Errorf("SetClock on a follower = %v, want a NotLeaderError", err)
		}
		index, _ := n.Store().Applied()
		for _, m := range c.members {
			if err := m.running().Store().WaitApplied(t.Context(), index); err != nil {
				t.Fatal(err)
			}
			infos, _, err := m.running().Store().Metrics(t.Context(), nil, storage.Filter{})
			if err != nil || len(infos) != 1 || infos[0].Count != seq {
				t.Errorf("%s: %v, %v, want %d values", m.id, infos, err, seq)
			}
		}
	})
}

func TestSetClock_Boundaries(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n, limit := c.leader().running(), maxClockSetOffset.Milliseconds()
		c.ingest(testBatch(t, 1, 1, "n", 1)) // the log clock now equals the wall clock
		now := n.ClockMs()
		reasons := map[int64]string{0: "not earlier", limit: "not earlier", limit + 1: "more than", -limit - 1: "more than"}
		for offsetMs, want := range reasons {
			if err := n.SetClock(t.Context(), now+offsetMs); !errors.As(err, new(*ClockError)) || !strings.Contains(err.Error(), want) {
				t.Errorf("SetClock(now%+d ms) = %v, want a ClockError with %q", offsetMs, err, want)
			}
		}
		if err := n.SetClock(t.Context(), now-1); err != nil {
			t.Errorf("SetClock(now-1 ms) = %v, want nil", err)
		}
	})
}
