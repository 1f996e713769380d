package storage

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window"
)

// drop deletes the rows that have expired and are rolled up, the oldest first, as
// many as a flush is allowed.
func (f *flusher) drop() {
	nodes, fleets := f.end.dropped(false), f.end.dropped(true)
	note := func(n int, done bool) {
		f.gone += n
		f.backlog = f.backlog || !done
	}
	for tier := range f.tiers {
		if nodes[tier] > window.MinTime {
			note(f.nodeRows(tier).Drop(math.MinInt64, nodes[tier], f.work-f.gone))
		}
		if fleets[tier] > window.MinTime {
			note(f.fleetOf(tier).Drop(fleets[tier], f.work-f.gone))
		}
	}
}
