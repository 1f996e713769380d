package raftfsm

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// Three members with production timeouts go through an election, a partition, a crash and an idle
// hour in fake time. The test fails if a goroutine outlives the bubble.
func TestBubble_AnHourOfThreeMembers(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := newInmemCluster(t, 3, func(o *Options) { o.TimeoutScale = 1; o.TrailingLogs = 1 })
		began := time.Now()
		c.startAll()
		c.ingest(testBatch(t, 1, 1, "n", 2))

		old := c.leader()
		c.partition(old)
		time.Sleep(10 * time.Second)
		c.ingest(testBatch(t, 1, 2, "n", 2))
		c.heal()
		time.Sleep(10 * time.Second)
		c.awaitCounts(map[string]uint64{"n": 4})

		for _, m := range c.members {
			snapshot(t, m)
		}
		for _, m := range c.members {
			m.kill()
		}
		c.startAll()
		time.Sleep(time.Hour)
		clock := c.leader().running().ClockMs()
		if behind := time.Now().UnixMilli() - clock; behind < 0 || behind > 2*tickInterval.Milliseconds() {
			t.Errorf("after an idle hour the log clock is %d ms behind", behind)
		}
		for _, m := range c.members {
			if got, err := queryCount(t, m.running(), window.Linearizable, time.Second); err != nil || got != 4 {
				t.Errorf("member %s returns %d, %v, want 4", m.id, got, err)
			}
		}
		c.awaitCounts(map[string]uint64{"n": 4})
		if took := time.Since(began); took < time.Hour {
			t.Errorf("the bubble lasted %v", took)
		}
	})
}
