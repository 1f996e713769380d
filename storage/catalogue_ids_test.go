package storage

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestCatalogue_FindsNodesByIDAndNumber(t *testing.T) {
	c := newCatalogue()
	var copies []nodeIDs
	for n := range uint32(5*nodeIDsPerBlock + 3) {
		if got, ok := c.nodeNumber(fmt.Sprint("pod-", n)); ok {
			t.Fatalf("nodeNumber(pod-%d) = %d before it was added", n, got)
		}
		if got, isNew := c.ensureNode(fmt.Sprint("pod-", n)); got != n || !isNew {
			t.Fatalf("node(pod-%d) = %d, %v, want %d, true", n, got, isNew, n)
		}
		copies = append(copies, c.nodes)
	}
	for last, ids := range copies { // later appends must not change an earlier copy
		if got := ids.len(); got != uint32(last+1) {
			t.Fatalf("copy %d has %d ids, want %d", last, got, last+1)
		}
		for n := range ids.len() {
			id := fmt.Sprint("pod-", n)
			if got, isNew := c.ensureNode(id); ids.id(n) != id || got != n || isNew {
				t.Fatalf("copy %d: id(%d) = %q, and node(%q) = %d, %v", last, n, ids.id(n), id, got, isNew)
			}
		}
	}
}

func TestNodeTimeBounds_ContainTheirTimes(t *testing.T) {
	for _, at := range []int64{window.MinTime, -1, 0, epoch.Unix(), epoch.Unix() + nodeBoundSeconds - 1, window.MaxTime - 1} {
		var x nodeTimeBounds
		x.widenBounds(130, at, at)
		x.widenBounds(131, at+1000, at+1000) // excluded by the limit
		for from, want := range map[int64]int{at: 1, at + nodeBoundSeconds + 1: 0} {
			if got := x.selectNodes(131, func(first, last int64) bool { return first <= from && from <= last }); got.Count != want || got.Has(130) != (want == 1) {
				t.Errorf("a value at %d: selected at %d = %v, want %d nodes", at, from, got.AppendTo(nil), want)
			}
		}
	}
}
