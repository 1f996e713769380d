package storage

import (
	"maps"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// Replaced pods leave only their IDs, their time bounds and runs in the node sets of metrics.
func TestRollouts_LeaveNothingInTheCensus(t *testing.T) {
	f := newRollingFleet(t, 2)
	f.runUntil(16)
	for _, when := range []string{"running", "restarted"} {
		names := f.db.catalogue
		groups := slices.DeleteFunc(slices.Clone(names.recentSeries.censusByNodeGroup), func(a *nodeGroupCensus) bool { return a == nil })
		indexed := 0
		for n := range names.nodes.Len() {
			if names.recentSeries.metricsByNode.AddMetrics(new(rows.NodeSet), n/64, 1<<(n%64)) {
				indexed++
			}
		}
		if len(groups) != 1 || indexed > 40 || len(names.recentSeries.metricsByNode) > 2 {
			t.Errorf("%s: %d active node groups and %d indexed nodes, want 1 and at most those of two days", when, len(groups), indexed)
		}
		for _, m := range names.metrics {
			groups, runs := len(m.recentSeries.seriesByNodeGroup), len(maps.Collect(m.nodesWithValues.Runs))
			if groups != 1 || runs > 17 || !m.nodeGroupsWithOnlyLiveness.Empty() {
				t.Fatalf("%s: %s has %d active groups, %d runs and other groups %v, want 1, one a day and none",
					when, m.name, groups, runs, m.nodeGroupsWithOnlyLiveness)
			}
		}
		f.db = reopen(t, f.db)
	}
}
