package storage

import (
	"math/bits"
	"slices"
	"testing"
)

// Replaced pods leave only their ids, their extents and runs in the node sets of metrics.
func TestRollouts_LeaveNothingInTheCensus(t *testing.T) {
	f := newRollingFleet(t, 2)
	f.runUntil(16)
	for _, when := range []string{"running", "restarted"} {
		names := f.db.catalogue
		groups := slices.DeleteFunc(slices.Clone(names.activeIndex.byNode), func(a *nodeActivity) bool { return a == nil })
		indexed := 0
		for _, g := range names.activeIndex.metricsByNode {
			indexed += bits.OnesCount64(g.present)
		}
		if len(groups) != 1 || indexed > 40 || len(names.activeIndex.metricsByNode) > 2 {
			t.Errorf("%s: %d active node groups and %d indexed nodes, want 1 and at most those of two days", when, len(groups), indexed)
		}
		for _, m := range names.metrics {
			if len(m.activity.groups) != 1 || cap(m.seenNodes.chunks) != 1 || !m.otherGroups.empty() {
				t.Fatalf("%s: %s has %d active groups, %d chunks and other groups %v, want 1, 1 and none", when, m.name, len(m.activity.groups), cap(m.seenNodes.chunks), m.otherGroups)
			}
		}
		f.db = reopen(t, f.db)
	}
}
