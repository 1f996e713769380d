package raftfsm

import (
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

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
