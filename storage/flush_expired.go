package storage

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window"
)

// dropExpired deletes the rows that have expired and are rolled up, the oldest first, as
// many as a flush is allowed.
func (f *flusher) dropExpired() {
	nodes, fleets := f.newState.dropCutoffs(false), f.newState.dropCutoffs(true)
	note := func(n int, done bool) {
		f.rowsDropped += n
		f.hasBacklog = f.hasBacklog || !done
	}
	for tier := range f.tiers {
		if nodes[tier] > window.MinTime {
			note(f.nodeRows(tier).Drop(math.MinInt64, nodes[tier], f.txBudget-f.rowsDropped))
		}
		if fleets[tier] > window.MinTime {
			note(f.fleetOf(tier).Drop(fleets[tier], f.txBudget-f.rowsDropped))
		}
	}
}
