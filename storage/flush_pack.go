package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// pack moves the recent fleet rows of closed spans to their chunks, as many as a flush is
// allowed. A damaged block stays where it is, and so do the rows behind it.
func (f *flusher) pack() {
	for tier, t := range f.tiers {
		moved, done, err := f.fleetOf(tier).Pack(f.end.closed(tier), f.work-f.packed)
		f.packed += moved
		if err != nil {
			f.db.noteDamage(damagedAt(rows.RecentTable(t.Width), "rows to be packed", err))
		} else if !done {
			f.backlog = true
		}
	}
}

// closed returns the time before which a tier gets only late values.
func (s *state) closed(tier int) int64 {
	if tier > 0 {
		return s.rolledUp[tier]
	}
	return s.clockMs/1000 - int64(window.SealGrace.Seconds())
}
