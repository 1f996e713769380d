package storage

import "github.com/distributed-median-tracker/dmt/storage/internal/dedup"

// ProducerState is the deduplication state of a producer.
type ProducerState struct {
	// Low is the sequence number up to which all batches have been applied.
	Low uint64
	// LastMs is the log clock of the last batch that was applied.
	LastMs int64
	// Ahead lists the sequence numbers above Low that were applied out of order.
	Ahead []uint64
	// Hashes[i] is the content hash of the batch with sequence number Ahead[i]. The number alone
	// may not identify a batch: after a recovery, the cluster can assign it to a different request
	// with an idempotency key.
	Hashes []uint64
}

// Books replays the deduplication table to determine which batches of a log were ingested. It
// starts from a copy of a DB's producers and follows later entries as Apply would, ignoring their
// deltas.
type Books struct {
	state     state
	producers *dedup.Table
}

// Index returns the index of the last entry that was replayed.
func (b *Books) Index() uint64 { return b.state.index }

// Has reports whether the batch was ingested at or before Index. For old sequence numbers the
// content hash is no longer known, so only the number is compared.
func (b *Books) Has(x *Batch) bool { return b.producers.HasBatch(x.header()) }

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
		status, _ := s.classifyBatch(b.producers, x)
		statuses[i] = Status(status)
		if status == dedup.Applied {
			b.producers.Record(x.header(), s.producerLastActiveMs(x), s.expiryClockMs)
		}
	}
	return statuses
}

// Producers calls fn for every unexpired producer, in no order.
func (b *Books) Producers(fn func(ProducerID, ProducerState)) {
	b.producers.Each(b.state.expiryClockMs, func(id dedup.ProducerID, s dedup.ProducerState) { fn(id, ProducerState(s)) })
}
