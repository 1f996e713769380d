package raftfsm

import (
	"context"
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A delete reaches every member, also after a restart or a snapshot install. The deleted batches
// are still deduplicated.
func TestDelete_ReachesEveryMember(t *testing.T) {
	inBubble(t, 3, oneTrailing, func(t *testing.T, c *testCluster) {
		gone, stays := testBatch(t, 1, 1, "gone", 5), testBatch(t, 2, 1, "stays", 3)
		c.ingest(gone)
		c.ingest(stays)
		var not NotLeaderError
		if _, err := c.followers()[0].running().Delete(t.Context(), Delete{Metric: "m"}); !errors.As(err, &not) || not.Leader == "" {
			t.Errorf("Delete on a follower = %v, want a NotLeaderError", err)
		}
		leader := c.leader().running()
		metric := window.Metric(gone.Deltas[0].Metric)
		done, err := leader.Delete(t.Context(), Delete{Metric: metric, Nodes: []string{"gone"}})
		if err != nil || done.Values != 5 || done.Nodes != 1 || done.Index == 0 {
			t.Fatalf("Delete = %+v, %v, want 5 values of 1 node", done, err)
		}
		c.awaitCounts(map[string]uint64{"stays": 3})
		if out := c.ingest(gone); out.Status != storage.Duplicate {
			t.Errorf("the deleted batch sent again is %v", out.Status)
		}
		for _, m := range c.members {
			snapshot(t, m)
			m.kill()
		}
		c.startAll()
		empty := c.add("z")
		empty.start(func(o *Options) { o.BootstrapExpect = 0 })
		c.ready()
		c.awaitCounts(map[string]uint64{"stays": 3})
		done, err = c.leader().running().Delete(t.Context(), Delete{Metric: metric, Nodes: []string{"gone"}})
		if err != nil || done.Values != 0 || done.Rows != 0 {
			t.Errorf("Delete again = %+v, %v, want nothing", done, err)
		}
		if _, err = c.leader().running().Delete(t.Context(), Delete{Metric: metric}); err != nil {
			t.Errorf("Delete of the metric = %v", err)
		}
		for _, m := range c.members {
			if err := m.running().WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
			q, err := window.Query{Metric: metric}.Check(m.running().Now(), 10)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := m.running().Query(t.Context(), q); !errors.Is(err, window.ErrUnknownMetric) {
				t.Errorf("member %s, queried for the deleted metric: %v", m.id, err)
			}
		}
	})
}

func TestDelete_InvalidRequests(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, func(o *Options) {
			o.Tiers = window.Tiers{{Width: 10, KeepNode: 3600}, {Width: 60, KeepNode: 7200, KeepFleet: 0}}
		})
		n := c.leader().running()
		b := testBatch(t, 1, 1, "n", 2)
		c.ingest(b)
		metric, now := window.Metric(b.Deltas[0].Metric), n.Now().Unix()
		f := func(d Delete, field, reason string) {
			t.Helper()
			var bad *window.InputError
			if _, err := n.Delete(t.Context(), d); !errors.As(err, &bad) || bad.Field != field || bad.Reason != reason {
				t.Errorf("Delete(%+v) = %v, want an InputError in %s for %s", d, err, field, reason)
			} else if reason == window.ReasonNotAligned && bad.Message == "" {
				t.Errorf("Delete(%+v) = %v, want a message", d, err)
			}
		}
		minute := window.Minute.Floor(now)
		f(Delete{}, "metric", window.ReasonEmpty)
		f(Delete{Metric: metric, Nodes: []string{"["}}, "nodes[0]", window.ReasonBadGlob)
		f(Delete{Metric: metric, Span: window.Span{From: 20, To: 10}}, "from", window.ReasonRange)
		f(Delete{Metric: metric, Span: window.Span{From: minute - 55, To: minute}, Align: window.Strict}, "from", window.ReasonNotAligned)
		f(Delete{Metric: metric, Span: window.Span{From: minute - 60, To: minute - 5}, Align: window.Strict}, "to", window.ReasonNotAligned)
		f(Delete{Metric: metric, Span: window.Span{From: now - 20_000, To: now - 10_000}}, "from", window.ReasonNotAligned)
		done, err := n.Delete(context.Background(), Delete{Metric: metric, Span: window.Span{From: minute - 55, To: minute - 5}})
		if want := (window.Span{From: minute - 60, To: minute}); err != nil || done.Span != want {
			t.Errorf("a span to be widened = %v, %v, want %v", done.Span, err, want)
		}
		if _, err := n.Delete(t.Context(), Delete{Metric: "unknown", Nodes: []string{"x"}}); err != nil {
			t.Errorf("Delete of an unknown metric = %v", err)
		}
	})
}
