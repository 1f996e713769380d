package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/binread"
)

const (
	// WindowSize is how many batches of one producer may be in flight. A sequence number more than
	// WindowSize above the contiguous applied batches is rejected.
	WindowSize = 64

	// recentRecordsPerProducer is how many of a producer's latest in-order batches keep their hash
	// and outcome, so that a retry gets the same outcome. Older retries are rejected. Each further
	// record would cost 12 bytes per producer and flush. Our clients have at most this many batches
	// in flight.
	recentRecordsPerProducer = 8

	// SeenHorizon is the maximum age of a batch from an unknown producer, measured from
	// Batch.SeenMs. An older batch is rejected, because it could be a retry whose producer has
	// expired.
	//
	// A producer expires producerTTL after its last batch. The extra hour allows for a client that
	// learned the log clock late.
	SeenHorizon = 7 * 24 * time.Hour
	producerTTL = SeenHorizon + time.Hour
)

// batchRecord is the deduplication record of an applied batch.
type batchRecord struct {
	contentHash   uint64
	rejectedCount uint32
}

// outOfOrderRecord is the record of a batch that was applied after a gap in the sequence numbers.
type outOfOrderRecord struct {
	seq uint64
	batchRecord
}

// producer is the deduplication window of one producer.
type producer struct {
	lastContiguousSeq uint64 // all batches up to this sequence number have been applied
	lastBatchClockMs  int64  // log clock of the latest batch; see state.producerLastActiveMs
	recentRecords     [recentRecordsPerProducer]batchRecord
	outOfOrderBatches []outOfOrderRecord // applied batches above lastContiguousSeq+1, ascending
}

// recentBatches returns the records of the last sequence numbers up to lastContiguousSeq,
// ascending.
func (p *producer) recentBatches() []batchRecord {
	return p.recentRecords[recentRecordsPerProducer-min(recentRecordsPerProducer, p.lastContiguousSeq):]
}

// lookUpSequenceNumber looks up a sequence number. resolved reports whether it was applied, and
// known whether its record is still kept.
func (p *producer) lookUpSequenceNumber(seq uint64) (r batchRecord, resolved, known bool) {
	if seq <= p.lastContiguousSeq {
		back := p.lastContiguousSeq - seq
		if back >= recentRecordsPerProducer {
			return batchRecord{}, true, false
		}
		return p.recentRecords[recentRecordsPerProducer-1-back], true, true
	}
	for _, a := range p.outOfOrderBatches {
		if a.seq == seq {
			return a.batchRecord, true, true
		}
	}
	return batchRecord{}, false, false
}

// recordApplied records that a new sequence number has been applied.
func (p *producer) recordApplied(seq uint64, r batchRecord) {
	if seq > p.lastContiguousSeq+1 {
		at, _ := slices.BinarySearchFunc(p.outOfOrderBatches, seq, func(a outOfOrderRecord, seq uint64) int {
			if a.seq < seq {
				return -1
			}
			return 1
		})
		p.outOfOrderBatches = slices.Insert(p.outOfOrderBatches, at, outOfOrderRecord{seq, r})
		return
	}
	p.advanceContiguousSeq(r)
	for len(p.outOfOrderBatches) > 0 && p.outOfOrderBatches[0].seq == p.lastContiguousSeq+1 {
		p.advanceContiguousSeq(p.outOfOrderBatches[0].batchRecord)
		p.outOfOrderBatches = p.outOfOrderBatches[1:]
	}
	if len(p.outOfOrderBatches) == 0 {
		p.outOfOrderBatches = nil // release the backing array
	}
}

func (p *producer) advanceContiguousSeq(r batchRecord) {
	copy(p.recentRecords[:], p.recentRecords[1:])
	p.recentRecords[recentRecordsPerProducer-1] = r
	p.lastContiguousSeq++
}

// countBatchesMissingIn returns how many batches are applied in p but not in o. o is the same
// producer in another deduplication table, or nil if that table lacks it.
func (p *producer) countBatchesMissingIn(o *producer) (missing uint64) {
	if o == nil {
		return p.lastContiguousSeq + uint64(len(p.outOfOrderBatches))
	}
	unknown := func(seq uint64) uint64 {
		if _, resolved, _ := o.lookUpSequenceNumber(seq); resolved {
			return 0
		}
		return 1
	}
	for seq := o.lastContiguousSeq + 1; seq <= p.lastContiguousSeq && seq <= o.lastContiguousSeq+WindowSize; seq++ {
		missing += unknown(seq)
	}
	if p.lastContiguousSeq > o.lastContiguousSeq+WindowSize {
		missing += p.lastContiguousSeq - o.lastContiguousSeq - WindowSize
	}
	for _, a := range p.outOfOrderBatches {
		missing += unknown(a.seq)
	}
	return missing
}

func (p *producer) state() ProducerState {
	s := ProducerState{Low: p.lastContiguousSeq, LastMs: p.lastBatchClockMs}
	for _, a := range p.outOfOrderBatches {
		s.Ahead, s.Hashes = append(s.Ahead, a.seq), append(s.Hashes, a.contentHash)
	}
	return s
}

// producers is the deduplication table. A DB has two copies. Apply updates the live copy. The flush
// updates and stores the other copy, which has only the flushed batches.
//
// Storing the live copy would lose data: after a crash, the replay would skip the unflushed batches
// as duplicates.
type producers map[ProducerID]*producer

// isExpired reports whether the producer counts as unknown at a log clock. It depends only on the
// clock; dropExpired merely frees the memory.
func (p *producer) isExpired(clockMs int64) bool {
	return p.lastBatchClockMs <= clockMs-producerTTL.Milliseconds()
}

// classifyBatch decides whether a batch is new, a duplicate or to be rejected, without changing the
// table. It also returns the number of the batch's rejected entries. If the producer is unknown, a
// batch older than cutoffMs is rejected as a possible retry.
func (t producers) classifyBatch(b *Batch, clockMs, cutoffMs int64) (Status, uint32) {
	if b.Seq == 0 { // sequence numbers start at 1
		return TooOldToDeduplicate, 0
	}
	p := t[b.Producer]
	if p == nil || p.isExpired(clockMs) {
		if b.SeenMs < cutoffMs {
			return TooOldToDeduplicate, 0
		}
		p = &producer{}
	}
	r, resolved, known := p.lookUpSequenceNumber(b.Seq)
	switch {
	case resolved && known && r.contentHash != b.Hash:
		return Conflict, 0
	case resolved && !known:
		// The record is gone, so the outcome and the content hash of the original batch are
		// unknown.
		return TooOldToDeduplicate, 0
	case resolved:
		return Duplicate, r.rejectedCount
	case b.Seq-p.lastContiguousSeq > WindowSize:
		return SeqWindow, 0
	}
	return Applied, b.Refused
}

// appliedBatch is a change to the deduplication table that waits in the head. The flush replays it
// on the stored copy of the table.
type appliedBatch struct {
	producerID           ProducerID
	seq                  uint64
	producerLastActiveMs int64
	// expiryClockMs is the expiry clock when the batch was applied.
	expiryClockMs int64
	batchRecord

	// isExpiryMarker is true if this record is not a batch, but an instruction to remove the
	// producers that have expired at expiryClockMs.
	isExpiryMarker bool
}

// recordApplied records a batch for which classifyBatch returned Applied.
func (t producers) recordApplied(s appliedBatch) {
	p := t[s.producerID]
	if p == nil || p.isExpired(s.expiryClockMs) {
		p = new(producer)
		t[s.producerID] = p
	}
	p.recordApplied(s.seq, s.batchRecord)
	p.lastBatchClockMs = max(p.lastBatchClockMs, s.producerLastActiveMs)
}

func (t producers) dropExpired(clockMs int64) {
	for id, p := range t {
		if p.isExpired(clockMs) {
			delete(t, id)
		}
	}
}

// append encodes the producers that have not expired at clockMs, sorted by ID:
//
//	uvarint producers
//	per producer:
//	  0        16
//	  +--------+-------------+-------------------+-----------------------+
//	  | id     | uvarint low | zigzag last, ms   | uvarint out of order  |
//	  +--------+-------------+-------------------+-----------------------+
//	  where low is lastContiguousSeq; then for the last min(low, 8) numbers up to low, ascending:
//	    u64 LE hash . uvarint rejected
//	  and for each out-of-order number, ascending:
//	    uvarint (number - low - 1) . u64 LE hash . uvarint rejected
func (t producers) append(b []byte, clockMs int64) []byte {
	ids := make([]ProducerID, 0, len(t))
	for id, p := range t {
		if !p.isExpired(clockMs) {
			ids = append(ids, id)
		}
	}
	return t.appendByID(b, ids)
}

// appendByID encodes the producers with the given IDs, in the format of producers.append. It sorts
// ids.
func (t producers) appendByID(b []byte, ids []ProducerID) []byte {
	slices.SortFunc(ids, func(a, b ProducerID) int { return bytes.Compare(a[:], b[:]) })
	b = binary.AppendUvarint(b, uint64(len(ids)))
	for _, id := range ids {
		p := t[id]
		b = append(b, id[:]...)
		b = binary.AppendUvarint(b, p.lastContiguousSeq)
		b = binary.AppendVarint(b, p.lastBatchClockMs)
		b = binary.AppendUvarint(b, uint64(len(p.outOfOrderBatches)))
		for _, r := range p.recentBatches() {
			b = r.append(b)
		}
		for _, a := range p.outOfOrderBatches {
			b = a.append(binary.AppendUvarint(b, a.seq-p.lastContiguousSeq-1))
		}
	}
	return b
}

func (r batchRecord) append(b []byte) []byte {
	return binary.AppendUvarint(binary.LittleEndian.AppendUint64(b, r.contentHash), uint64(r.rejectedCount))
}

func readBatchRecord(r *binread.Reader) batchRecord {
	hash := r.Next("hash", 8)
	if r.Err != nil {
		return batchRecord{}
	}
	return batchRecord{binary.LittleEndian.Uint64(hash), uint32(r.Number("rejected entries", math.MaxUint32))}
}

func parseProducers(b []byte) (producers, error) {
	r := binread.Reader{Rest: b}
	n := r.Number("producers", uint64(len(b))/19) // an encoded producer has at least 19 bytes
	t := make(producers, n)
	var before ProducerID
	for i := range n {
		var id ProducerID
		copy(id[:], r.Next("id", len(id)))
		p := readProducer(&r)
		if r.Err != nil {
			return nil, r.Err
		}
		if i > 0 && bytes.Compare(id[:], before[:]) <= 0 {
			return nil, errors.New("producer ids are out of order")
		}
		t[id], before = p, id
	}
	return t, r.Done()
}

func readProducer(r *binread.Reader) *producer {
	p := &producer{lastContiguousSeq: r.Uvarint("contiguous sequence number"), lastBatchClockMs: r.Varint("time of the last batch")}
	ahead := r.Number("out-of-order batches", WindowSize-1)
	if p.lastContiguousSeq == 0 && ahead == 0 {
		r.Fail("producer record has no batches")
	}
	recent := p.recentBatches()
	for i := range recent {
		recent[i] = readBatchRecord(r)
	}
	above := uint64(0)
	for range ahead {
		gap := r.Number("out-of-order sequence number", WindowSize-1)
		if gap <= above {
			r.Fail("sequence numbers are not ascending")
			return p
		}
		above = gap
		p.outOfOrderBatches = append(p.outOfOrderBatches, outOfOrderRecord{p.lastContiguousSeq + 1 + gap, readBatchRecord(r)})
	}
	return p
}

// producerEvictionInterval is how often, by the expiry clock, expired producers are removed from
// memory.
const producerEvictionInterval = time.Hour

func (db *DB) evictExpiredProducers() {
	if db.appliedState.expiryClockMs >= db.lastProducerEvictionMs+producerEvictionInterval.Milliseconds() {
		db.producers.dropExpired(db.appliedState.expiryClockMs)
		db.idempotencyProducerCount = db.producers.countIdempotencyProducers()
		db.dropExpiredMarks()
		db.lastProducerEvictionMs = db.appliedState.expiryClockMs
	}
}

// Producers calls fn for every unexpired producer, in no order. fn must not call methods of db.
func (db *DB) Producers(fn func(ProducerID, ProducerState)) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	db.producers.each(db.appliedState.expiryClockMs, fn)
}

// each calls fn for the producers that have not expired at a log clock.
func (t producers) each(clockMs int64, fn func(ProducerID, ProducerState)) {
	for id, p := range t {
		if !p.isExpired(clockMs) {
			fn(id, p.state())
		}
	}
}

// ProducersOf returns the state of each given producer that is known and unexpired, and the applied
// index.
func (db *DB) ProducersOf(ids []ProducerID) (map[ProducerID]ProducerState, uint64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	known := make(map[ProducerID]ProducerState, len(ids))
	for _, id := range ids {
		if p := db.producers[id]; p != nil && !p.isExpired(db.appliedState.expiryClockMs) {
			known[id] = p.state()
		}
	}
	return known, db.appliedState.index
}

// Unsettled returns how many of a producer's batches up to sequence number upTo have not been
// ingested. For an unknown or expired producer it returns upTo.
func (db *DB) Unsettled(id ProducerID, upTo uint64) uint64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	p := db.producers[id]
	if p == nil || p.isExpired(db.appliedState.expiryClockMs) {
		return upTo
	}
	if upTo <= p.lastContiguousSeq {
		return 0
	}
	missing := upTo - p.lastContiguousSeq
	for _, a := range p.outOfOrderBatches {
		if a.seq <= upTo {
			missing--
		}
	}
	return missing
}
