package storage

import (
	"math/bits"
	"slices"
	"testing"
)

// Replaced pods leave only their IDs, their time bounds and runs in the node sets of metrics.
func TestRollouts_LeaveNothingInTheCensus(t *testing.T) {
	f := newRollingFleet(t, 2)
	f.runUntil(16)
	for _, when := range []string{"running", "restarted"} {
		names := f.db.catalogue
		groups := slices.DeleteFunc(slices.Clone(names.recentSeries.censusByNodeGroup), func(a *nodeGroupCensus) bool { return a == nil })
		indexed := 0
		for _, g := range names.recentSeries.metricsByNode {
			indexed += bits.OnesCount64(g.nodeMask)
		}
		if len(groups) != 1 || indexed > 40 || len(names.recentSeries.metricsByNode) > 2 {
			t.Errorf("%s: %d active node groups and %d indexed nodes, want 1 and at most those of two days", when, len(groups), indexed)
		}
		for _, m := range names.metrics {
			if len(m.recentSeries.seriesByNodeGroup) != 1 || cap(m.nodesWithValues.chunks) != 1 || !m.nodeGroupsWithOnlyLiveness.empty() {
				t.Fatalf("%s: %s has %d active groups, %d chunks and other groups %v, want 1, 1 and none", when, m.name, len(m.recentSeries.seriesByNodeGroup), cap(m.nodesWithValues.chunks), m.nodeGroupsWithOnlyLiveness)
			}
		}
		f.db = reopen(t, f.db)
	}
}
