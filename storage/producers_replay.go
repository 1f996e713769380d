package storage

import "slices"

// Books replays the deduplication table to determine which batches of a log were ingested. It
// starts from a copy of a DB's producers and follows later entries as Apply would, ignoring their
// deltas.
type Books struct {
	state     state
	producers producers
}

// Books returns a copy of the current deduplication table, for replay.
func (db *DB) Books() *Books {
	db.mu.RLock()
	defer db.mu.RUnlock()
	b := &Books{state: db.appliedState, producers: make(producers, len(db.producers))}
	for id, p := range db.producers {
		own := *p
		own.outOfOrderBatches = slices.Clone(p.outOfOrderBatches)
		b.producers[id] = &own
	}
	return b
}

// Index returns the index of the last entry that was replayed.
func (b *Books) Index() uint64 { return b.state.index }

// Has reports whether the batch was ingested at or before Index. For old sequence numbers the
// content hash is no longer known, so only the number is compared.
func (b *Books) Has(x *Batch) bool {
	p := b.producers[x.Producer]
	if p == nil {
		return false
	}
	r, resolved, known := p.lookUpSequenceNumber(x.Seq)
	return resolved && (!known || r.contentHash == x.Hash)
}

// Follow replays the next entry after Index and returns the status of each of its batches. It
// ignores MaxTotal, and also clock rewinds, which matter only for producers that were idle for
// days.
func (b *Books) Follow(e *Entry) []Status {
	s := &b.state
	s.index = e.Index
	s.advanceClock(e.ClockMs)
	if e.Kind == KindAcceptClock {
		s.expirySuspendedAtMs, s.expiryClockMs = 0, s.clockMs
		s.forgetRewindIfCaughtUp()
	}
	statuses := make([]Status, len(e.Batches))
	for i := range e.Batches {
		x := &e.Batches[i]
		if statuses[i], _ = b.producers.classifyBatch(x, s.expiryClockMs, s.dedupCutoffMs()); statuses[i] == Applied {
			b.producers.recordApplied(appliedBatch{producerID: x.Producer, seq: x.Seq, producerLastActiveMs: s.producerLastActiveMs(x), expiryClockMs: s.expiryClockMs, batchRecord: batchRecord{x.Hash, x.Refused}})
		}
	}
	return statuses
}

// Producers calls fn for every unexpired producer, in no order.
func (b *Books) Producers(fn func(ProducerID, ProducerState)) {
	b.producers.each(b.state.expiryClockMs, fn)
}
