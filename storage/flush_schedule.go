package storage

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// flushLoop flushes when time or the size of the head says so.
func (db *DB) flushLoop() {
	var staggered, tick <-chan time.Time
	var buildUntil int64 // of DB.builds; what a flush interrupts is built after it
	if db.flushEvery > 0 {
		staggered = time.After(cmp.Or(db.stagger, db.flushEvery))
	}
	onTick := func() {
		if db.deferFlush() {
			db.premergeLargeBuckets()
		} else if db.worthFlushing() {
			_ = db.Flush(context.Background()) // an error has stopped the DB and was reported by fail
		}
		buildUntil = db.builderTxCount.Load() + buildsPerTick
	}
	for {
		select {
		case <-db.quit:
			return
		case <-db.done:
			return
		case <-db.flushRequests:
			_ = db.Flush(context.Background()) // as in onTick
		case <-staggered:
			tick = time.Tick(db.flushEvery)
			onTick()
		case <-tick:
			onTick()
		}
		_ = db.buildTotals(int(buildUntil - db.builderTxCount.Load())) // likewise
	}
}

// requestFlush asks the background for a flush.
func (db *DB) requestFlush() {
	select {
	case db.flushRequests <- struct{}{}:
	default: // it knows
	}
}

// maxIdleEntries is how many entries without content wait in the log before they
// are worth two fsyncs.
const maxIdleEntries = 100

func (db *DB) worthFlushing() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.current.needsFlush || db.hasTotalsToPlan() || len(db.stored.removals) > 0 || db.live.index > db.lastFlushIndex+maxIdleEntries ||
		db.live.index > db.lastFlushIndex && db.cluster.ID != "" && db.live.clockMs/1000 >= db.nextRollupAt
}

// A stream's checkpoint and counters are many times the size of a point, and a flush writes them
// once however often they have changed. So a head with many streams waits for more points of each.
// The log keeps it safe meanwhile.
const (
	// minMarksToDefer is the number of changed marks that fill about a page.
	minMarksToDefer = 64

	// pointsPerMark is how many points the head must have for each. More writes less, and makes
	// the head and the replay after a crash longer.
	pointsPerMark = 4

	// maxDeferredTicks bounds the wait, to a minute by default.
	maxDeferredTicks = 11
)

// deferFlush reports whether the periodic flush is to wait for the next tick.
func (db *DB) deferFlush() bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	h := db.current
	points := max(h.markChanges, int(h.deltaCount)) // a request with many points of a stream changes its mark once
	if len(h.marks) < minMarksToDefer || points >= pointsPerMark*len(h.marks) || h.deferredTicks >= maxDeferredTicks || len(db.stored.removals) > 0 {
		return false
	}
	h.deferredTicks++
	return true
}

// premergeLargeBuckets merges the large buckets of the current head, so that a query finds no more
// unmerged deltas than it would after a flush. The flush goes on from these merges.
func (db *DB) premergeLargeBuckets() {
	db.mu.RLock()
	h, names, precision := db.current, db.catalogue, db.cluster.Precision
	large := slices.Clip(h.largeBuckets)
	db.mu.RUnlock()
	if len(large) == 0 {
		return
	}
	acc := db.getAccumulator(precision)
	defer db.accumulators.Put(acc)
	var y yielder
	for _, b := range large {
		db.mu.RLock()
		m, deltas := names.byNumber(b.metric), b.deltas
		db.mu.RUnlock()
		m.fleetMu.Lock()
		_, _ = b.mergePrefix(deltas, maxUnmergedDeltas, acc, precision, &y) // the flush meets the same error, and reports it
		m.fleetMu.Unlock()
	}
}
