package storage

import (
	"errors"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/window"
)

// KindSetClock rewinds a log clock that followed wrong wall clocks into the future. Guarantees
// given while the clock was ahead must still hold, so three things do not move back:
//
//   - Retention cutoffs. Older rows may already be deleted.
//   - The times up to which tiers are rolled up. New values before those times are merged
//     directly into the coarser tiers, like late values.
//   - The time that deduplication uses. The state keeps the clocks from before the rewind in
//     peakClockMs and peakExpiryClockMs, so an expired producer stays expired. A batch created
//     before the rewind has a future timestamp. Its producer is kept for a week after that.
//
// A rewind is rejected in two cases:
//
//   - Its target is more than maxClockRewind before the expiry clock. New producers could then
//     look expired.
//   - Its target has expired even in the coarsest tier.
//
// Neither case can occur within a day of a jump, because a jump of more than an hour suspends
// expiry for a day.

// maxClockRewind is how far the expiry clock may be ahead of the time to which the clock is
// rewound. It is a day less than SeenHorizon, to allow for clients whose last known log clock is
// old.
const maxClockRewind = dedup.SeenHorizon - 24*time.Hour

// errClockNotAhead rejects a rewind to a time that is not in the log clock's past.
var errClockNotAhead = errors.New("the log clock can only be set back, and the requested time is not earlier; the clock moves forward by itself")

// CheckSetClock returns an error if the log clock cannot be rewound to ms now. A KindSetClock entry
// takes effect only if this check passes at its index.
func (db *DB) CheckSetClock(ms int64) error {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if db.cluster.ID == "" {
		return ErrNotInitialised
	}
	return db.appliedState.checkSetClock(ms)
}

func (s *state) checkSetClock(ms int64) error {
	if ms >= s.clockMs {
		return errClockNotAhead
	}
	at := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
	expiryMs := s.expiryClockMs
	if s.peakClockMs != 0 {
		expiryMs = max(expiryMs, s.peakExpiryClockMs)
	}
	if expiryMs-ms > maxClockRewind.Milliseconds() {
		return fmt.Errorf("the expiry clock has reached %s, more than %v after the requested time: "+
			"deduplication would mistake new producers for expired ones", at(expiryMs), maxClockRewind)
	}
	if cutoffMs := max(s.oldestRetainedTime(false), s.oldestRetainedTime(true)) * 1000; cutoffMs >= ms {
		return fmt.Errorf("everything before %s has expired, so values written at the requested time would not be visible", at(cutoffMs))
	}
	return nil
}

// forgetRewindIfCaughtUp forgets a clock rewind once both the log clock and the expiry clock have
// caught up with their values from before it.
func (s *state) forgetRewindIfCaughtUp() {
	if s.peakClockMs != 0 && s.clockMs >= s.peakClockMs && s.expiryClockMs >= s.peakExpiryClockMs {
		s.peakClockMs, s.peakExpiryClockMs = 0, 0
	}
}

// dedupCutoffMs returns the oldest Batch.SeenMs that is accepted from an unknown producer. An older
// batch could be a retry whose producer has expired from the deduplication table.
func (s *state) dedupCutoffMs() int64 {
	expiryMs := s.expiryClockMs
	if s.peakClockMs != 0 {
		expiryMs = max(expiryMs, s.peakExpiryClockMs)
	}
	return expiryMs - dedup.SeenHorizon.Milliseconds()
}

// producerLastActiveMs returns the time to record as a producer's last activity when its batch b is
// applied. This is normally the log clock. If an operator has set the log clock back, the batch may
// be dated later than the clock. The batch's date is then used, limited to the highest time that
// the log clock ever showed.
func (s *state) producerLastActiveMs(b *Batch) int64 {
	if s.peakClockMs == 0 {
		return s.clockMs
	}
	return max(s.clockMs, min(b.SeenMs, s.peakClockMs))
}

// KeptFrom returns the oldest retention cutoff of node rows, in Unix seconds, or window.MinTime if
// nothing has expired. Older values must be rejected.
func (db *DB) KeptFrom() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	cutoffs := db.appliedState.cutoffs.nodeRows
	if len(cutoffs) == 0 {
		return window.MinTime
	}
	return cutoffs[len(cutoffs)-1]
}
