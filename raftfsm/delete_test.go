package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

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

// A node name with pattern characters is still read literally after its values are deleted: after a
// restart, and on a member that started from a snapshot.
func TestDelete_NodeNameIsNeverReadAsPattern(t *testing.T) {
	inBubble(t, 3, oneTrailing, func(t *testing.T, c *testCluster) {
		named := testBatch(t, 1, 1, "worker[1]", 5)
		c.ingest(named)
		c.ingest(testBatch(t, 2, 1, "worker1", 3))
		d := Delete{Metric: window.Metric(named.Deltas[0].Metric), Nodes: []string{"worker[1]"}}
		if done, err := c.leader().running().Delete(t.Context(), d); err != nil || done.Values != 5 || done.Matches != nil {
			t.Fatalf("Delete = %+v, %v, want 5 values and no matches", done, err)
		}
		for _, m := range c.members {
			snapshot(t, m)
			m.kill()
		}
		c.startAll()
		c.add("z").start(func(o *Options) { o.BootstrapExpect = 0 })
		c.ready()
		if done, err := c.leader().running().Delete(t.Context(), d); err != nil || done.Values != 0 {
			t.Errorf("Delete again = %+v, %v, want no values", done, err)
		}
		c.awaitCounts(map[string]uint64{"worker1": 3})
		for _, m := range c.members {
			if got := m.running().Store().NodePatterns(t.Context(), window.AutoNodes, d.Nodes); !slices.Equal(got, []string{`worker\[1]`}) {
				t.Errorf("member %s reads %q as %q, want the name", m.id, d.Nodes, got)
			}
		}
	})
}

// The nodes of hidden metrics do not exist for a caller with a limited scope.
func TestNodeNames_RespectVisibility(t *testing.T) {
	inBubble(t, 3, oneTrailing, func(t *testing.T, c *testCluster) {
		batch := testBatch(t, 1, 1, "worker[1]", 5)
		c.ingest(batch)
		db := c.leader().running().Store()
		q := window.Query{Metric: window.Metric(batch.Deltas[0].Metric), Nodes: []string{"worker[1]"}}
		for visible, want := range map[bool]string{true: `worker\[1]`, false: "worker[1]"} {
			ctx := storage.VisibleNames(t.Context(), func(string) bool { return visible })
			if got := db.NodePatterns(ctx, window.AutoNodes, q.Nodes); got[0] != want {
				t.Errorf("visible %v: NodePatterns = %q, want %q", visible, got, want)
			}
			if got, err := db.UnmatchedNodes(ctx, q); err != nil || (len(got) == 0) != visible {
				t.Errorf("visible %v: UnmatchedNodes = %+v, %v", visible, got, err)
			}
		}
	})
}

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

func TestCommandCache_FindsFirstAttemptAfterLongWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := commandCache{clockMs: func() int64 { return time.Now().UnixMilli() }}
		c.add(appliedCommand{cacheKey: "key", index: 1, clockMs: c.clockMs()})
		ctx := Repeated(t.Context(), 0)
		time.Sleep(time.Minute)
		if done, _ := c.earlierAttempts(ctx, "key", 2); len(done) != 1 {
			t.Errorf("earlierAttempts = %v, want the first attempt", done)
		}
	})
}
