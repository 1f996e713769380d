package raftfsm

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// testStart is the start of the current bucket. An old bucket would already be rolled up or
// expired.
var testStart = time.Now().Unix() / 10 * 10

// testBatch returns a batch with n values of one node.
func testBatch(t testing.TB, producer byte, seq uint64, node string, n int) storage.Batch {
	t.Helper()
	s := sketch.New(7)
	for i := range n {
		s.AddInt(int64(seq)*1000 + int64(i))
	}
	b, err := s.AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	return storage.Batch{
		Producer: storage.ProducerID{producer, 1}, Seq: seq, SeenMs: 1 << 50, Hash: uint64(producer)<<32 | seq,
		Deltas: []storage.Delta{{Metric: "m", Node: node, Start: testStart, Sketch: b, Count: uint64(n)}},
	}
}

// ingest retries a batch at all members until the leader resolves it, as a client does.
func (c *testCluster) ingest(b storage.Batch) storage.Outcome {
	c.t.Helper()
	out, err := c.send(b)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// ingestMany ingests a producer's batches first to last, each with the given number of values of
// node.
func (c *testCluster) ingestMany(producer byte, first, last uint64, node string, values int) {
	c.t.Helper()
	for seq := first; seq <= last; seq++ {
		c.ingest(testBatch(c.t, producer, seq, node, values))
	}
}

func (c *testCluster) send(b storage.Batch) (out storage.Outcome, err error) {
	err = pollUntil(c.t.Context(), 15*time.Second, func() string {
		missing := "no member runs"
		c.mu.Lock()
		members := c.members // a test may add a member while a load is running
		c.mu.Unlock()
		for _, m := range members {
			n := m.running()
			if n == nil {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			outs, err := n.Ingest(ctx, []storage.Batch{b})
			cancel()
			if err == nil {
				out = outs[0]
				return ""
			}
			missing = fmt.Sprintf("%s: %v", m.id, err)
		}
		return missing
	})
	if err == nil && out.Status != storage.Applied && out.Status != storage.Duplicate {
		err = fmt.Errorf("batch %d of %x got the response %v", b.Seq, b.Producer[0], out.Status)
	}
	return out, err
}

// countsByNode returns the number of values per node in the stored rows, excluding quarantined
// values.
func countsByNode(t testing.TB, db *storage.DB) map[string]uint64 {
	t.Helper()
	counts := make(map[string]uint64)
	_, err := db.Walk(context.Background(), func(r storage.Row) error {
		h, err := sketch.Check(r.Sketch)
		if err == nil && !r.Quarantined {
			counts[r.Node] += h.Count
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return counts
}

// awaitCounts waits until every running member has the wanted number of values per node and the
// same content hash.
func (c *testCluster) awaitCounts(want map[string]uint64) {
	c.t.Helper()
	eventually(c.t, 20*time.Second, func() string { return c.describeMismatch(want) })
}

// describeMismatch describes how a running member's content differs from want or from another
// member's, or returns "".
func (c *testCluster) describeMismatch(want map[string]uint64) string {
	c.t.Helper()
	full := maps.Clone(want)
	var total uint64
	for _, n := range want {
		total += n
	}
	if total > 0 {
		full[window.AllNodes] = total
	}
	var hash [32]byte
	first := ""
	for _, m := range c.members {
		n := m.running()
		if n == nil {
			continue
		}
		if _, ok := n.Store().Cluster(); !ok {
			return fmt.Sprintf("member %s has not received the cluster's state yet", m.id)
		}
		if got := countsByNode(c.t, n.Store()); !maps.Equal(got, full) {
			return fmt.Sprintf("member %s holds %v, want %v", m.id, got, full)
		}
		h, _, err := n.Store().Hash(context.Background())
		if err != nil {
			c.t.Fatal(err)
		}
		if first == "" {
			hash, first = h, m.id
		} else if h != hash {
			return fmt.Sprintf("members %s and %s hold the same counts and different content", first, m.id)
		}
	}
	return ""
}
