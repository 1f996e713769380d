package storage

import "slices"

// Books say which batches of a log were counted. They begin with the producers of a
// state and follow the entries behind it as Apply would, without their content.
type Books struct {
	state     state
	producers producers
}

// Books returns those of the state as it is now.
func (db *DB) Books() *Books {
	db.mu.RLock()
	defer db.mu.RUnlock()
	b := &Books{state: db.live, producers: make(producers, len(db.producers))}
	for id, p := range db.producers {
		own := *p
		own.outOfOrder = slices.Clone(p.outOfOrder)
		b.producers[id] = &own
	}
	return b
}

// Index is the last entry that the books hold.
func (b *Books) Index() uint64 { return b.state.index }

// Has says whether a batch of an entry up to Index was counted. Of numbers long
// settled it is not known any more which content they had.
func (b *Books) Has(x *Batch) bool {
	p := b.producers[x.Producer]
	if p == nil {
		return false
	}
	r, settled, known := p.find(x.Seq)
	return settled && (!known || r.hash == x.Hash)
}

// Follow takes the entry behind Index, and says what became of its batches. It does
// not follow a clock that was put back, which matters only for producers that were
// silent for days, nor the number of all values.
func (b *Books) Follow(e *Entry) []Status {
	s := &b.state
	s.index = e.Index
	s.advanceClock(e.ClockMs)
	if e.Kind == KindAcceptClock {
		s.suspendedAtMs, s.expiryMs = 0, s.clockMs
		s.clearReachedPeaks()
	}
	statuses := make([]Status, len(e.Batches))
	for i := range e.Batches {
		x := &e.Batches[i]
		if statuses[i], _ = b.producers.classifyBatch(x, s.expiryMs, s.dedupCutoffMs()); statuses[i] == Applied {
			b.producers.resolve(resolvedBatch{id: x.Producer, seq: x.Seq, lastMs: s.producerActivityMs(x), expiryMs: s.expiryMs, batchRecord: batchRecord{x.Hash, x.Refused}})
		}
	}
	return statuses
}

// Producers calls fn for every producer that is remembered, in no order.
func (b *Books) Producers(fn func(ProducerID, ProducerState)) { b.producers.each(b.state.expiryMs, fn) }
