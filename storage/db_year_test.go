package storage

import (
	"maps"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// Replaced pods leave nothing in the census, and only runs in the node sets of metrics.
func TestRollouts_LeaveNothingInTheCensus(t *testing.T) {
	testenv.Long(t)
	f := newRollingFleet(t, 2)
	f.runUntil(16)
	for _, when := range []string{"running", "restarted"} {
		names := f.db.catalogue
		groups := slices.DeleteFunc(slices.Clone(names.recentSeries.censusByNodeGroup), func(a *nodeGroupCensus) bool { return a == nil })
		if len(groups) != 1 {
			t.Errorf("%s: %d active node groups, want 1", when, len(groups))
		}

		for _, m := range names.metricsByNumber {
			groups, runs := len(m.recentSeries.seriesByNodeGroup), len(maps.Collect(m.nodesWithValues.Runs))
			if groups != 1 || runs > 17 {
				t.Fatalf("%s: %s has %d active groups and %d runs, want 1 and one a day", when, m.name, groups, runs)
			}
		}
		f.db = reopen(t, f.db)
	}
}
