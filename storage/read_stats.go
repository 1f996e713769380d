package storage

import "time"

// Stats holds the metrics of a DB. Flushes and the fields after it are counters since Open; the
// others are gauges.
type Stats struct {
	Index, FlushedIndex uint64 // applied index, and last index in the file
	ClockMs             int64  // log clock, unix milliseconds
	ExpiryMs            int64  // expiry clock, which drives retention
	ClockHeld           bool   // expiry is suspended after a clock jump; see KindAcceptClock

	Values uint64 // values ever ingested
	Census
	Quarantines int // active quarantine rules, including partial releases
	Marks       int
	// RemovalBacklog is the number of label sets that deletes, quarantines and releases have yet to change. A
	// command counts as one until its first step.
	RemovalBacklog int

	// ResidentMetrics and ResidentNodes count the label sets and nodes in memory. The archived ones are
	// only in the file.
	ResidentMetrics, ArchivedMetrics, ResidentNodes, ArchivedNodes int

	// Totals is the number of totals. UnbuiltTotals counts the totals that are not fully built yet;
	// the totals for all values of one label count as one.
	Totals, UnbuiltTotals int

	FileBytes, FreeBytes int64
	HeadBytes            int64 // size of the current head
	HeadLimit            int64 // head size that triggers a flush
	Flushing             bool

	Views      int           // open read transactions of queries
	OldestView time.Duration // age of the oldest open read transaction, which prevents the reuse of freed pages
	Streams    int           // open snapshot readers

	// Sealed holds the rollup watermark of each tier except the base tier. It is empty before the
	// cluster is initialised.
	Sealed []SealedTier

	Flushes      uint64
	FlushedBytes uint64 // in-memory size of all flushed heads
	RowsWritten  uint64
	RowsRolledUp uint64 // rows read by rollups
	RowsDropped  uint64 // rows deleted by expiry or by deletes
	Compactions  uint64
}

// SealedTier is the rollup watermark of one tier.
type SealedTier struct {
	Width string // bucket width in command-line syntax
	Upto  int64  // Unix seconds; window.MinTime if nothing is rolled up
}

// fillStats sets the gauges that describe the state in memory. DB.mu is held.
func (ms *memoryState) fillStats(s *Stats) {
	applied := &ms.appliedState
	s.Index, s.FlushedIndex = applied.index, ms.flushedState.index
	s.ClockMs, s.ExpiryMs = applied.clockMs, applied.expiryClockMs
	s.ClockHeld = applied.expirySuspendedAtMs != 0

	s.Values = applied.ingestedValueCount
	s.Census = ms.census()
	s.Quarantines = applied.quarantineRules.countActive()
	s.Marks = ms.marks.StreamCount()
	s.RemovalBacklog = ms.countPendingRemovals()
	for _, u := range applied.unfinishedRemovals {
		s.RemovalBacklog += max(1, int(u.remaining))
	}

	s.Totals = len(ms.catalogue.totals)
	s.ResidentMetrics = len(ms.catalogue.metricsByNumber)
	s.ResidentNodes = len(ms.catalogue.nodeNumbersByID)
	s.ArchivedMetrics = int(ms.catalogue.metricCount) - s.ResidentMetrics
	s.ArchivedNodes = int(ms.catalogue.nodeCount) - s.ResidentNodes

	s.HeadBytes = ms.currentHead.totalBytes()
	s.Flushing = ms.frozenHead != nil
	for i := 1; i < len(ms.flushedState.rolledUpUntil) && i < len(ms.cluster.Tiers); i++ {
		s.Sealed = append(s.Sealed, SealedTier{ms.cluster.Tiers[i].Width.String(), ms.flushedState.rolledUpUntil[i]})
	}
}
