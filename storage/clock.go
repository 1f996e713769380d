package storage

import (
	"errors"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// A log clock that followed wrong wall clocks into the future is put back by
// KindSetClock. What must not change by it is what was promised while the clock
// was ahead, so of three things the state keeps the greatest that there was:
//
//   - Horizons of retention, as ever: what lies before them may be gone.
//   - Watermarks of rolled up buckets: values of the present are merged into every
//     tier that is rolled up already, as late ones are.
//   - peakMs and peakExpiryMs, the clocks, for the producers. One is forgotten
//     7 d + 1 h after its last batch by the clock of then, and a batch that was
//     numbered by the clock ahead keeps its producer as long as that; a producer
//     that the clock ahead has forgotten stays so, and its batches are too old to
//     deduplicate.
//
// The last would hit every producer, were expiry ahead by 7 d or more: so that is
// refused, and so is a clock at which the coarsest tier shows nothing. A jump of
// more than an hour holds expiry, so that it is within a day of the jump that
// both can be told from each other.

// maxClockRewind is how far expiry may be ahead of the clock that it is put back to:
// less than SeenHorizon by a day for clients that were told the time long ago.
const maxClockRewind = SeenHorizon - 24*time.Hour

// errClockNotAhead refuses what is no way back.
var errClockNotAhead = errors.New("the log clock is not ahead of that: it follows the members' clocks by itself, and a jump is accepted, not set")

// CheckSetClock says why the log clock cannot be put back to ms now, nil when it
// can. KindSetClock has an effect when it returns nil at its index.
func (db *DB) CheckSetClock(ms int64) error {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if db.cluster.ID == "" {
		return ErrNotInitialised
	}
	return db.checkSetClock(ms)
}

func (db *DB) checkSetClock(ms int64) error {
	if ms >= db.live.clockMs {
		return errClockNotAhead
	}
	at := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
	expiryMs := db.live.expiryMs
	if db.live.peakMs != 0 {
		expiryMs = max(expiryMs, db.live.peakExpiryMs)
	}
	if expiryMs-ms > maxClockRewind.Milliseconds() {
		return fmt.Errorf("producers were forgotten by the clock up to %s, which is more than %v ahead of that: a new producer could not be told from a forgotten one", at(expiryMs), maxClockRewind)
	}
	kept := db.live.cutoffs
	if last := len(kept.node) - 1; max(kept.node[last], kept.fleet[last])*1000 >= ms {
		return fmt.Errorf("everything before %s has expired by the clock, values of now would not be seen", at(max(kept.node[last], kept.fleet[last])*1000))
	}
	return nil
}

// setClock puts the log clock back, if it can be.
func (db *DB) setClock(ms int64) {
	if db.cluster.ID == "" || db.checkSetClock(ms) != nil {
		return
	}
	s := &db.live
	// Who is forgotten by now stays so, on every member and in both tables: some
	// have left memory and some have not.
	removedNodes := resolvedBatch{expireOnly: true, expiryMs: s.expiryMs}
	db.producers.dropExpired(s.expiryMs)
	db.sharedProducers = db.producers.countShared()
	db.current.resolved = append(db.current.resolved, removedNodes)
	db.dropExpiredMarks()
	db.current.needsFlush = true
	if s.peakMs == 0 {
		s.peakMs, s.peakExpiryMs = s.clockMs, s.expiryMs
	}
	s.peakMs, s.peakExpiryMs = max(s.peakMs, s.clockMs), max(s.peakExpiryMs, s.expiryMs)
	s.clockMs, s.expiryMs, s.suspendedAtMs = ms, ms, 0
	db.lastEvictionMs = ms
	db.lowerWatermark(ms)
	db.advanceCutoffs()
}

// clearReachedPeaks forgets the peaks that the clock has reached again.
func (s *state) clearReachedPeaks() {
	if s.peakMs != 0 && s.clockMs >= s.peakMs && s.expiryMs >= s.peakExpiryMs {
		s.peakMs, s.peakExpiryMs = 0, 0
	}
}

// dedupCutoffMs is up to when a batch of an unknown producer may be a retry of one
// that was counted and is forgotten.
func (s *state) dedupCutoffMs() int64 {
	expiryMs := s.expiryMs
	if s.peakMs != 0 {
		expiryMs = max(expiryMs, s.peakExpiryMs)
	}
	return expiryMs - SeenHorizon.Milliseconds()
}

// producerActivityMs is what a producer is remembered by from a batch: the clock, or what the
// batch was numbered by while that was ahead.
func (s *state) producerActivityMs(b *Batch) int64 {
	if s.peakMs == 0 {
		return s.clockMs
	}
	return max(s.clockMs, min(b.SeenMs, s.peakMs))
}

// KeptFrom returns from when on values of single nodes are seen at all, in unix
// seconds: what lies before must not be accepted. It is MinTime when everything is.
func (db *DB) KeptFrom() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	kept := db.live.cutoffs.node
	if len(kept) == 0 {
		return window.MinTime
	}
	return kept[len(kept)-1]
}
