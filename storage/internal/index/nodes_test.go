package index

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestTimeBounds_ContainTheirTimes(t *testing.T) {
	for _, at := range []int64{window.MinTime, -1, 0, 1.7e9, 1.7e9 + nodeBoundSeconds - 1, window.MaxTime - 1} {
		var x TimeBounds
		x.Widen(130, at, at)
		x.Widen(131, at+1000, at+1000) // excluded by the limit
		for from, want := range map[int64]int{at: 1, at + nodeBoundSeconds + 1: 0} {
			got := x.Select(131, func(first, last int64) bool { return first <= from && from <= last })
			if got.Count != want || got.Has(130) != (want == 1) {
				t.Errorf("a value at %d: selected at %d = %v, want %d nodes", at, from, got.AppendTo(nil), want)
			}
		}
	}
}

func TestNodeIDs_CopiesSurviveAppends(t *testing.T) {
	var list NodeIDs
	var copies []NodeIDs
	for n := range 5*nodeIDsPerBlock + 3 {
		list.Append(fmt.Sprint("pod-", n))
		copies = append(copies, list)
	}
	for last, ids := range copies {
		if got := ids.Len(); got != uint32(last+1) {
			t.Fatalf("copy %d has %d ids, want %d", last, got, last+1)
		}
		for n := range ids.Len() {
			if want := fmt.Sprint("pod-", n); ids.ID(n) != want {
				t.Fatalf("copy %d: ID(%d) = %q, want %q", last, n, ids.ID(n), want)
			}
		}
	}
}
