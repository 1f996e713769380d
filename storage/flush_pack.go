package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxPackDelay, in seconds, is how long a closed span stays in the recent table while it still gets
// rows. Prometheus sends at most two hours of backlog after an outage. Rows that come later go to their
// chunk, which rewrites it and leaves its page less full. A longer delay would cost queries more seeks.
const maxPackDelay = 2 * 3600

// packClosedSpans moves the recent fleet rows of closed spans to their chunks, as many as a flush is
// allowed. A damaged block stays where it is, and so do the rows behind it.
func (f *flusher) packClosedSpans() {
	d := &f.db.durable
	if !f.isMaintenance || d.oldestRecent == nil {
		d.oldestRecent = make([]int64, len(f.tiers))
		for tier := range f.tiers {
			d.oldestRecent[tier] = f.fleetOf(tier).OldestRecent
		}
	}
	for tier, t := range f.tiers {
		closed := f.newState.closedBefore(tier)
		abandoned := closed - maxPackDelay
		moved, done, err := f.fleetOf(tier).Pack(abandoned, min(closed, max(abandoned, d.oldestRecent[tier])), f.txBudget-f.rowsPacked)
		f.rowsPacked += moved
		if err != nil {
			f.db.logCorruptionOnce(newDamagedError(rows.RecentTable(t.Width), "rows to be packed", err))
		} else if !done {
			f.hasBacklog = true
		}
	}
}

// closedBefore returns the time before which a tier gets only late values.
func (s *state) closedBefore(tier int) int64 {
	if tier > 0 {
		return s.rolledUp[tier]
	}
	return s.clockMs/1000 - int64(window.SealGrace.Seconds())
}
