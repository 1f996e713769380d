package storage

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// A log clock that advances by more than maxClockStep in one entry may be wrong, and expiry
	// cannot be undone. Such a jump suspends expiry until an operator accepts it, or until the
	// clock has advanced by clockJumpProbation in smaller steps. A larger maxClockStep tolerates
	// longer downtime, but trusts worse clocks.
	maxClockStep       = time.Hour
	clockJumpProbation = 24 * time.Hour
)

// advanceClock updates the log clock and the expiry clock from an entry's timestamp.
func (s *state) advanceClock(ms int64) {
	before := s.clockMs
	s.clockMs = max(before, ms)
	switch {
	case before != 0 && s.clockMs-before > maxClockStep.Milliseconds(): // 0 means that this is the first entry
		s.expirySuspendedAtMs = s.clockMs
	case s.clockMs-s.expirySuspendedAtMs >= clockJumpProbation.Milliseconds():
		s.expirySuspendedAtMs = 0
	}
	if s.expirySuspendedAtMs == 0 {
		s.expiryClockMs = s.clockMs
	}
	s.forgetRewindIfCaughtUp()
}

// cutoffsFor returns the retention cutoffs that the given tiers would have at the current expiry
// clock. No returned cutoff is earlier than the current one.
func (s *state) cutoffsFor(tiers window.Tiers) retentionCutoffs {
	now := s.expiryClockMs / 1000
	if s.expiryClockMs%1000 < 0 {
		now--
	}
	node, fleet := tiers.Horizons(now)
	for i := range node {
		node[i], fleet[i] = max(node[i], s.cutoffs.nodeRows[i]), max(fleet[i], s.cutoffs.fleetRows[i])
	}
	return retentionCutoffs{node, fleet}
}

// ClockHeld returns the expiry clock in Unix milliseconds, and whether expiry is suspended after a
// clock jump; see KindAcceptClock.
func (db *DB) ClockHeld() (expiryMs int64, held bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.appliedState.expiryClockMs, db.appliedState.expirySuspendedAtMs != 0
}

// Kept holds the retention cutoffs of a tier for node rows and fleet rows, in Unix seconds. A
// cutoff is window.MinTime if nothing has ever expired.
type Kept struct{ Node, Fleet int64 }

// Retention previews a change of retention. It returns the current tiers, their retention cutoffs,
// and the cutoffs that the given tiers would have. A nil argument stands for the current tiers.
// Making the change immediately hides the data between the old and the new cutoffs.
func (db *DB) Retention(other window.Tiers) (tiers window.Tiers, now, then []Kept, err error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if db.cluster.ID == "" {
		return nil, nil, nil, ErrNotInitialised
	}
	if other == nil {
		other = db.cluster.Tiers
	}
	if err := other.Check(); err != nil {
		return nil, nil, nil, err
	}
	if !db.cluster.Tiers.SameWidths(other) {
		return nil, nil, nil, &window.InputError{
			Field: "retention", Reason: window.ReasonBadTiers,
			Message: "the widths of the tiers are fixed when the cluster is formed; this cluster's tiers are:\n" + db.cluster.Tiers.String(),
		}
	}
	cutoffs, moved := db.appliedState.cutoffs, db.appliedState.cutoffsFor(other)
	for i := range db.cluster.Tiers {
		now = append(now, Kept{cutoffs.nodeRows[i], cutoffs.fleetRows[i]})
		then = append(then, Kept{moved.nodeRows[i], moved.fleetRows[i]})
	}
	return slices.Clone(db.cluster.Tiers), now, then, nil
}
