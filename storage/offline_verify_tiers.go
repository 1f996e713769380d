package storage

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// tierCheck is the state of the check of one tier.
type tierCheck struct {
	tier                    int
	width                   window.Width
	fleetCutoff, nodeCutoff int64 // times from which fleet rows and node rows must exist

	// waitForTurn suspends the check before it reads the record of an archived metric. resume continues it, and
	// returns the metric at which it waits next, or false at its end.
	waitForTurn   func(metric uint32) bool
	resume        func() (uint32, bool)
	awaitedMetric uint32

	// fleetCursorsByMetric finds the fleet row that belongs to each bucket of node rows.
	fleetCursorsByMetric map[uint32]*rows.FleetCursor
	// These two sums must match. They count the values in this tier's fleet rows and in its node
	// rows. Both exclude time whose node rows have expired.
	fleetRowValueCount, nodeRowValueCount uint64
	totalChecksums                        []uint64 // for each total; see totalCheck

	nodesExpectedInBucket []uint32 // nodes still expected in the current bucket
	bucketValueCount      uint64   // values in the current bucket's node rows so far
	currentBucketKey      rows.Key // key of the current bucket
	wantBucketValueCount  uint64   // values in the current bucket's fleet row
	isBucketCounted       bool     // its fleet row was already counted as its node row
}

// checkTiers checks the rows of all tiers.
//
// Every tier needs the record of each metric, and the archived records are too many to keep. But metrics are
// numbered as they appear, so all tiers meet them in about the same order. The tiers therefore take turns, and
// the one that waits for the lowest number continues. They then share one read of each record. The order affects only
// the time, and the order of the findings.
func (v *verifier) checkTiers() {
	v.liveMetrics = make(map[uint32]*checkedMetric)
	checks := make([]*tierCheck, len(v.cluster.Tiers))
	for tier := range checks {
		t := &tierCheck{
			tier: tier, width: v.cluster.Tiers[tier].Width,
			fleetCutoff: v.state.rowDropCutoff(tier, fleetRows), nodeCutoff: v.state.rowDropCutoff(tier, nodeRows),
			fleetCursorsByMetric: make(map[uint32]*rows.FleetCursor), totalChecksums: make([]uint64, len(v.totalChecks)),
		}
		checks[tier] = t

		// The loop below runs each check to its end, so none needs to be stopped.
		t.resume, _ = iter.Pull(func(yield func(uint32) bool) {
			t.waitForTurn = yield
			v.checkRowsOfTier()
		})
	}

	for running := slices.Clone(checks); len(running) > 0; {
		t := slices.MinFunc(running, func(a, b *tierCheck) int { return cmp.Compare(a.awaitedMetric, b.awaitedMetric) })
		v.tierCheck = t

		var isWaiting bool
		if t.awaitedMetric, isWaiting = t.resume(); !isWaiting {
			running = slices.DeleteFunc(running, func(o *tierCheck) bool { return o == t })
		}
	}

	// A tier is compared with the next finer one, so both must be complete.
	for _, t := range checks {
		v.tierCheck = t
		v.checkConsistency(v.finishTierChecks)
		v.checkConsistency(v.finishTotalChecks)
	}
}

func (v *verifier) checkRowsOfTier() {
	v.checkFleetRows()
	v.checkBlocks(rows.NodeTable(v.width), v.checkNodeRow, func(r rows.Record) error { return checkSketch(r.Value) })
	v.checkConsistency(v.finishBucketCheck)
	v.fleetCursorsByMetric = nil // they hold decoded blocks
}

// finishTierChecks runs the checks for a whole tier. Fleet rows and node rows must hold the same
// number of values, each metric's first and last row must exist, and the tier must hold as many
// values as the finer rows it was rolled up from.
func (v *verifier) finishTierChecks() error {
	if v.fleetRowValueCount != v.nodeRowValueCount {
		return newDamagedError(rows.NodeTable(v.width), "all", fmt.Errorf("node rows hold %d values, but the fleet rows hold %d", v.nodeRowValueCount, v.fleetRowValueCount))
	}

	// Only a file that fails these checks is read again, to find the metric.
	if v.foundEnds[v.tier] != v.expectedEnds[v.tier] {
		return v.findMetricWithoutEnds()
	}
	if v.rollupSums[v.tier] != 0 {
		return v.findMetricWithWrongRollup()
	}
	return nil
}
