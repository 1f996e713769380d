package storage

import (
	"fmt"
	"slices"
	"sync"
	"testing"
)

// Each entry adds a metric and a node. The reader has no DB, so only the catalogue's lock protects it.
func TestCatalogue_ReadersSeeWholeEntries(t *testing.T) {
	const entries = 300
	sm, _, _ := newParts(t)
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		for i := range uint64(entries) {
			d := newDelta(fmt.Sprintf(`m{i="%d"}`, i), fmt.Sprint(i), 0, 1)
			if _, err := sm.applyEntry(batches(i+2, 1000, batch(1, i+1, 0, d))); err != nil {
				t.Error(err)
			}
		}
	})
	for c, n := sm.catalogue, 0; n < entries && !t.Failed(); {
		metrics, nodes := c.names()
		n = len(metrics)
		active := c.activeNodes(nodes.Len(), timeFilter{firstBefore: 1}, testCluster().Tiers)
		if kept := c.keepMetricsIn(slices.Clone(metrics), allTime, active); len(kept) != n || active.Count != n {
			t.Errorf("%d metrics, of which %d have values, and %d active nodes, want equal numbers", n, len(kept), active.Count)
		}
	}
}
