package storage

import (
	"sync"
	"sync/atomic"
	"time"
)

// Stats are figures for people who watch a DB. Those that end in a time or a
// size are of the moment; Flushes and what follows count from Open.
type Stats struct {
	Index, FlushedIndex uint64 // that is applied, and that the file holds
	ClockMs             int64  // log clock, unix milliseconds
	ExpiryMs            int64  // the clock that expiry goes by
	ClockHeld           bool   // ExpiryMs waits for KindAcceptClock

	Values uint64 // ever counted
	Census
	Quarantines int // that are in force, releases of parts of them included
	Marks       int

	// Totals is the number of automatic totals. UnbuiltTotals counts the names, and labels
	// of names, whose totals are still being built for some time.
	Totals, UnbuiltTotals int

	FileBytes, FreeBytes int64
	HeadBytes            int64 // of the current head
	HeadLimit            int64 // from which HeadBytes ask for a flush
	Flushing             bool

	Views      int           // read transactions that are open, for queries
	OldestView time.Duration // since it was opened; it keeps pages from being used again
	Streams    int           // snapshots on their way out

	// Sealed says per tier up to when its buckets are rolled up, unix seconds,
	// window.MinTime where nothing is. It has no entry for the base tier, which is
	// never rolled up, and none before the cluster is initialised.
	Sealed []SealedTier

	Flushes      uint64
	FlushedBytes uint64 // of deltas and names, with what holding them in memory cost
	RowsWritten  uint64
	RowsRolledUp uint64 // read to build coarser rows
	RowsDropped  uint64 // that had expired
	Compactions  uint64
}

// SealedTier is how far one tier is rolled up.
type SealedTier struct {
	Width string // as the command line writes it
	Upto  int64  // unix seconds
}

// FlushInfo describes a flush that is committed.
type FlushInfo struct {
	Took time.Duration
	// Bytes of deltas and names, with what holding them in memory cost.
	Bytes int64
	// RowsWritten, RowsRolledUp and RowsDropped are as in Stats.
	RowsWritten, RowsRolledUp, RowsDropped int
}

// flushCounters counts what was done since Open.
type flushCounters struct {
	flushes, bytes, written, rolledUp, dropped, compactions atomic.Uint64
}

func (t *flushCounters) recordFlush(i FlushInfo) {
	t.flushes.Add(1)
	t.bytes.Add(uint64(i.Bytes))
	t.written.Add(uint64(i.RowsWritten))
	t.rolledUp.Add(uint64(i.RowsRolledUp))
	t.dropped.Add(uint64(i.RowsDropped))
}

// openViews knows the read transactions of queries.
type openViews struct {
	mu       sync.Mutex
	openedAt map[*view]time.Time
}

func (o *openViews) add(v *view) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.openedAt == nil {
		o.openedAt = make(map[*view]time.Time)
	}
	o.openedAt[v] = time.Now()
}

func (o *openViews) remove(v *view) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.openedAt, v)
}

func (o *openViews) stats() (n int, oldest time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, since := range o.openedAt {
		oldest = max(oldest, time.Since(since))
	}
	return len(o.openedAt), oldest
}

// Stats returns the figures of now. It waits for no disk and no flush.
func (db *DB) Stats() Stats {
	s := Stats{
		FileBytes: db.SizeBytes(), FreeBytes: db.FreeBytes(), HeadLimit: db.headLimit,
		Flushes: db.counters.flushes.Load(), FlushedBytes: db.counters.bytes.Load(),
		RowsWritten: db.counters.written.Load(), RowsRolledUp: db.counters.rolledUp.Load(), RowsDropped: db.counters.dropped.Load(),
		Compactions: db.counters.compactions.Load(),
	}
	s.Views, s.OldestView = db.views.stats()
	db.mu.RLock()
	defer db.mu.RUnlock()
	s.Index, s.FlushedIndex = db.live.index, db.stored.index
	s.ClockMs, s.ExpiryMs, s.ClockHeld = db.live.clockMs, db.live.expiryMs, db.live.suspendedAtMs != 0
	s.Values, s.Census, s.Streams = db.live.totalValues, db.census(), len(db.streams)
	s.Quarantines, s.Marks = db.live.quarantineRules.countActive(), db.marks.streams
	s.Totals, s.UnbuiltTotals = len(db.catalogue.totals), int(db.unbuiltGroupings.Load())
	s.HeadBytes, s.Flushing = db.current.bytes, db.flushing != nil
	for i := 1; i < len(db.stored.rolledUp) && i < len(db.cluster.Tiers); i++ {
		s.Sealed = append(s.Sealed, SealedTier{db.cluster.Tiers[i].Width.String(), db.stored.rolledUp[i]})
	}
	return s
}
