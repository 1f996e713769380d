package storage

import (
	"sync/atomic"
	"time"
)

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

// FlushInfo describes a committed flush.
type FlushInfo struct {
	Took time.Duration
	// Bytes is the in-memory size of the flushed head.
	Bytes int64
	// RowsWritten counts the rows written, RowsRolledUp the rows read by rollups, and RowsDropped
	// the rows deleted by expiry or by deletes.
	RowsWritten, RowsRolledUp, RowsDropped int
}

// flushCounters counts flushes, rows and compactions since Open.
type flushCounters struct {
	flushes, bytesWritten, rowsWritten, rowsRolledUp, rowsDropped, compactions atomic.Uint64
}

func (t *flushCounters) recordFlush(i FlushInfo) {
	t.flushes.Add(1)
	t.bytesWritten.Add(uint64(i.Bytes))
	t.rowsWritten.Add(uint64(i.RowsWritten))
	t.rowsRolledUp.Add(uint64(i.RowsRolledUp))
	t.rowsDropped.Add(uint64(i.RowsDropped))
}

// Stats returns the current metrics. It does not wait for a flush.
func (db *DB) Stats() Stats {
	s := Stats{
		FileBytes: db.SizeBytes(), FreeBytes: db.FreeBytes(), HeadLimit: db.headLimitBytes,
		Flushes: db.flushCounters.flushes.Load(), FlushedBytes: db.flushCounters.bytesWritten.Load(),
		RowsWritten: db.flushCounters.rowsWritten.Load(), RowsRolledUp: db.flushCounters.rowsRolledUp.Load(), RowsDropped: db.flushCounters.rowsDropped.Load(),
		Compactions: db.flushCounters.compactions.Load(),
	}
	s.Views, s.OldestView = db.openViews.stats()
	db.mu.RLock()
	defer db.mu.RUnlock()
	s.Index, s.FlushedIndex = db.appliedState.index, db.flushedState.index
	s.ClockMs, s.ExpiryMs, s.ClockHeld = db.appliedState.clockMs, db.appliedState.expiryClockMs, db.appliedState.expirySuspendedAtMs != 0
	s.Values, s.Census, s.Streams = db.appliedState.ingestedValueCount, db.census(), len(db.snapshotReaders.list())
	s.Quarantines, s.Marks = db.appliedState.quarantineRules.countActive(), db.marks.StreamCount()
	s.Totals, s.UnbuiltTotals = len(db.catalogue.totals), db.unbuiltTotalSetCount
	s.HeadBytes, s.Flushing = db.currentHead.totalBytes(), db.frozenHead != nil
	for i := 1; i < len(db.flushedState.rolledUpUntil) && i < len(db.cluster.Tiers); i++ {
		s.Sealed = append(s.Sealed, SealedTier{db.cluster.Tiers[i].Width.String(), db.flushedState.rolledUpUntil[i]})
	}
	return s
}
