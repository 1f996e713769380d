package storage

import (
	"fmt"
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
		n = int(c.countNodes(c.residents))
		active := c.activeResidentNodes(c.residents, uint32(n), timeFilter{firstBefore: 1})
		if metrics := len(c.numbersWithValuesIn(allTime)); metrics < n || active.Count != n {
			t.Errorf("%d nodes, of which %d are active, and %d metrics with values, want one of each for every node", n, active.Count, metrics)
		}
	}
}
