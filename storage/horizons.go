package storage

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// A log clock that advances by more than maxClockStep in one entry may be wrong,
	// and what expires by it is gone: it is held until it is accepted, or until it
	// has gone on for clockProbation in smaller steps. A larger step forgives longer
	// standstills and believes worse clocks.
	maxClockStep   = time.Hour
	clockProbation = 24 * time.Hour
)

// advanceClock takes the clock of an entry.
func (s *state) advanceClock(ms int64) {
	before := s.clockMs
	s.clockMs = max(before, ms)
	switch {
	case before != 0 && s.clockMs-before > maxClockStep.Milliseconds(): // 0: there was no clock yet
		s.suspendedAtMs = s.clockMs
	case s.clockMs-s.suspendedAtMs >= clockProbation.Milliseconds():
		s.suspendedAtMs = 0
	}
	if s.suspendedAtMs == 0 {
		s.expiryMs = s.clockMs
	}
	s.clearReachedPeaks()
}

// acceptClock lets expiry go on after a jump of the log clock.
func (db *DB) acceptClock() {
	db.live.suspendedAtMs, db.live.expiryMs = 0, db.live.clockMs
	db.live.clearReachedPeaks()
	db.evictExpiredProducers()
	db.advanceCutoffs()
}

// changeRetention replaces how long tiers are kept.
func (db *DB) changeRetention(tiers window.Tiers) {
	if db.cluster.ID == "" || !db.cluster.Tiers.SameWidths(tiers) {
		return
	}
	db.cluster.Tiers = slices.Clone(tiers)
	db.current.needsFlush = true
	db.advanceCutoffs()
}

// advanceCutoffs moves the horizons on to the expiry clock. They never move back: what
// lies before them may be dropped already.
func (db *DB) advanceCutoffs() {
	if db.cluster.ID == "" {
		return
	}
	kept, moved := db.live.cutoffs, db.live.cutoffsFor(db.cluster.Tiers)
	if !slices.Equal(moved.node, kept.node) || !slices.Equal(moved.fleet, kept.fleet) {
		db.live.cutoffs = moved
	}
}

// cutoffsFor are those of tiers at the expiry clock, or where they are already.
func (s *state) cutoffsFor(tiers window.Tiers) retentionCutoffs {
	now := s.expiryMs / 1000
	if s.expiryMs%1000 < 0 {
		now--
	}
	node, fleet := tiers.Horizons(now)
	for i := range node {
		node[i], fleet[i] = max(node[i], s.cutoffs.node[i]), max(fleet[i], s.cutoffs.fleet[i])
	}
	return retentionCutoffs{node, fleet}
}

// ClockHeld reports whether the log clock has jumped and expiry waits for
// KindAcceptClock, and the clock it stands at meanwhile, in unix milliseconds.
func (db *DB) ClockHeld() (expiryMs int64, held bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.live.expiryMs, db.live.suspendedAtMs != 0
}

// Kept says from when on a tier has buckets, in unix seconds, for single nodes and
// for all together: window.MinTime where nothing ever expired.
type Kept struct{ Node, Fleet int64 }

// Retention returns the tiers, and for each from when on it has buckets now and
// would have with other tiers, which are nil for none. What lies between the two is
// hidden by the change at once.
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
			Message: "the widths of the tiers are fixed when the cluster is formed, those of this one are:\n" + db.cluster.Tiers.String(),
		}
	}
	kept, moved := db.live.cutoffs, db.live.cutoffsFor(other)
	for i := range db.cluster.Tiers {
		now = append(now, Kept{kept.node[i], kept.fleet[i]})
		then = append(then, Kept{moved.node[i], moved.fleet[i]})
	}
	return slices.Clone(db.cluster.Tiers), now, then, nil
}
