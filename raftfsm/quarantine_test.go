package raftfsm

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// A quarantine reaches every member, also after a restart or a snapshot install. It applies to
// later values too, and a release undoes it.
func TestQuarantine_ReachesEveryMember(t *testing.T) {
	inBubble(t, 3, oneTrailing, func(t *testing.T, c *testCluster) {
		bad, good := testBatch(t, 1, 1, "bad", 5), testBatch(t, 2, 1, "good", 3)
		c.ingest(bad)
		c.ingest(good)
		metric := window.Metric(bad.Deltas[0].Metric)
		q := Quarantine{Delete: Delete{Metric: metric, Nodes: []string{"bad"}}, Reason: "fan", By: "eve"}
		var not NotLeaderError
		if _, err := c.followers()[0].running().Quarantine(t.Context(), q); !errors.As(err, &not) || not.Leader == "" {
			t.Errorf("Quarantine on a follower = %v, want a NotLeaderError", err)
		}
		order := func(q Quarantine, values uint64, known bool) {
			t.Helper()
			done, err := c.leader().running().Quarantine(t.Context(), q)
			if err != nil || done.Values != values || done.Known != known || done.Index == 0 {
				t.Fatalf("Quarantine(%+v) = %+v, %v, want %d values, known: %v", q, done, err, values, known)
			}
		}
		order(q, 5, false)
		order(q, 0, true)
		// A retry returns the result of the first attempt, as long as that is in the command cache.
		asked := time.Now()
		again := func(values uint64, uncounted bool) {
			t.Helper()
			done, err := c.leader().running().Quarantine(Repeated(t.Context(), time.Since(asked)), q)
			if err != nil || done.Values != values || done.Known || done.Uncounted != uncounted {
				t.Errorf("Quarantine, repeated = %+v, %v, want %d values, uncounted: %v", done, err, values, uncounted)
			}
		}
		again(5, false)
		for _, m := range c.members {
			snapshot(t, m)
			m.kill()
		}
		c.startAll()
		again(0, true)
		c.awaitCounts(map[string]uint64{"good": 3})
		for _, m := range c.members {
			snapshot(t, m)
			m.kill()
		}
		c.startAll()
		empty := c.add("z")
		empty.start(func(o *Options) { o.BootstrapExpect = 0 })
		c.ready()
		c.ingest(testBatch(t, 1, 2, "bad", 4))
		c.awaitCounts(map[string]uint64{"good": 3})
		for _, m := range c.members {
			list, index, err := m.running().Quarantines(t.Context(), window.Linearizable)
			if err != nil || index == 0 || len(list) != 1 || list[0].Reason != "fan" || list[0].By != "eve" || list[0].Ended != 0 {
				t.Errorf("member %s lists %+v, %v", m.id, list, err)
			}
		}
		q.Release = true
		order(q, 9, false)
		order(q, 0, true)
		c.awaitCounts(map[string]uint64{"good": 3, "bad": 9})
	})
}

func TestQuarantine_InvalidRequests(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, func(o *Options) {
			o.Tiers = window.Tiers{{Width: 10, KeepNode: 3600}, {Width: 60, KeepNode: 7200, KeepFleet: 0}}
		})
		n := c.leader().running()
		now := n.Now().Unix()
		f := func(q Quarantine, field, reason string) {
			t.Helper()
			var bad *window.InputError
			if _, err := n.Quarantine(t.Context(), q); !errors.As(err, &bad) || bad.Field != field || bad.Reason != reason || bad.Message == "" {
				t.Errorf("Quarantine(%+v) = %v, want an InputError in %s for %s", q, err, field, reason)
			}
		}
		f(Quarantine{}, "metric", window.ReasonEmpty)
		f(Quarantine{Delete: Delete{Metric: "m"}, Reason: "a\nb"}, "reason", window.ReasonBadText)
		old := window.Span{From: now - 20_000, To: now - 10_000}
		f(Quarantine{Delete: Delete{Metric: "m", Span: old}}, "from", window.ReasonNotAligned)
		cut := window.Span{From: window.Minute.Floor(now) - 55, To: window.Minute.Floor(now)}
		f(Quarantine{Delete: Delete{Metric: "m", Span: cut, Align: window.Strict}}, "from", window.ReasonNotAligned)
		for i := range 101 {
			q := Quarantine{Delete: Delete{Metric: "m", Nodes: []string{fmt.Sprint("n", i)}}}
			if i == 100 {
				f(q, "metric", window.ReasonTooMany)
			} else if _, err := n.Quarantine(t.Context(), q); err != nil {
				t.Fatalf("quarantine %d of a metric that is not there yet: %v", i, err)
			}
		}
	})
}
