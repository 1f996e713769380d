// Package dedup has the deduplication table, which decides whether a batch has been ingested before.
// It uses no clock: callers pass the times, in Unix milliseconds. Its types are not safe for
// concurrent use. See "Deduplication" in the DESIGN.md of package storage.
package dedup

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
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
	lastBatchClockMs  int64  // log clock of the latest batch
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
		at := sort.Search(len(p.outOfOrderBatches), func(i int) bool { return p.outOfOrderBatches[i].seq >= seq })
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
	o = cmp.Or(o, &producer{})
	missing = o.countMissingUpTo(p.lastContiguousSeq)
	for _, a := range p.outOfOrderBatches {
		if _, resolved, _ := o.lookUpSequenceNumber(a.seq); !resolved {
			missing++
		}
	}
	return missing
}

// countMissingUpTo returns how many sequence numbers up to last have not been applied.
func (p *producer) countMissingUpTo(last uint64) uint64 {
	missing := last - min(last, p.lastContiguousSeq)
	for _, a := range p.outOfOrderBatches {
		if a.seq <= last {
			missing--
		}
	}
	return missing
}

// ProducerState has the fields of storage.ProducerState.
type ProducerState struct {
	Low           uint64
	LastMs        int64
	Ahead, Hashes []uint64
}

func (p *producer) state() ProducerState {
	s := ProducerState{Low: p.lastContiguousSeq, LastMs: p.lastBatchClockMs}
	for _, a := range p.outOfOrderBatches {
		s.Ahead, s.Hashes = append(s.Ahead, a.seq), append(s.Hashes, a.contentHash)
	}
	return s
}

// isExpired reports whether the producer counts as unknown at a log clock. It depends only on the
// clock; DropExpired merely frees the memory.
func (p *producer) isExpired(clockMs int64) bool {
	return p.lastBatchClockMs <= clockMs-producerTTL.Milliseconds()
}

// ProducerID identifies a producer.
type ProducerID = [16]byte

// Batch holds the fields of a storage.Batch that deduplication uses.
type Batch struct {
	Producer  ProducerID
	Seq, Hash uint64
	SeenMs    int64
	Rejected  uint32
}

// Status is the decision about a batch.
type Status uint8

// Package storage documents the statuses.
const (
	Applied Status = iota
	Duplicate
	Conflict
	TooOldToDeduplicate
	SeqWindow
)

// Table holds the deduplication window of each producer.
type Table struct {
	producers   map[ProducerID]*producer
	sharedCount int // number of producers for which IsShared is true
}

// NewTable returns an empty table.
func NewTable() *Table { return &Table{producers: make(map[ProducerID]*producer)} }

func (t *Table) put(id ProducerID, p *producer) {
	if IsShared(id) && t.producers[id] == nil {
		t.sharedCount++
	}
	t.producers[id] = p
}

// Clone returns a table that shares no memory with t.
func (t *Table) Clone() *Table {
	c := &Table{make(map[ProducerID]*producer, len(t.producers)), t.sharedCount}
	for id, p := range t.producers {
		twin := *p
		twin.outOfOrderBatches = slices.Clone(p.outOfOrderBatches)
		c.producers[id] = &twin
	}
	return c
}

// ClientCount returns the number of producers that are not shared. Like HasProducer and HasBatch, it
// includes expired producers until DropExpired is called.
func (t *Table) ClientCount() int { return len(t.producers) - t.sharedCount }

// HasProducer reports whether a producer is in the table.
func (t *Table) HasProducer(id ProducerID) bool { return t.producers[id] != nil }

// HasBatch reports whether b was applied. It compares the hash if the batch's record is still kept.
func (t *Table) HasBatch(b Batch) bool {
	p := t.producers[b.Producer]
	if p == nil {
		return false
	}
	r, resolved, known := p.lookUpSequenceNumber(b.Seq)
	return resolved && (!known || r.contentHash == b.Hash)
}

// State returns the state of a producer, or false if it is unknown or has expired at clockMs.
func (t *Table) State(id ProducerID, clockMs int64) (ProducerState, bool) {
	if p := t.producers[id]; p != nil && !p.isExpired(clockMs) {
		return p.state(), true
	}
	return ProducerState{}, false
}

// CountMissing returns how many of a producer's batches up to last are not known to be applied at clockMs.
func (t *Table) CountMissing(id ProducerID, last uint64, clockMs int64) uint64 {
	if p := t.producers[id]; p != nil && !p.isExpired(clockMs) {
		return p.countMissingUpTo(last)
	}
	return last
}

// Each calls fn for the producers that have not expired at clockMs, in no order.
func (t *Table) Each(clockMs int64, fn func(ProducerID, ProducerState)) {
	for id, p := range t.producers {
		if !p.isExpired(clockMs) {
			fn(id, p.state())
		}
	}
}

// FindMissing returns a producer that has not expired at clockMs and has batches that the other table
// lacks, and their number. The number is 0 if there is no such producer.
func (t *Table) FindMissing(other *Table, clockMs int64) (ProducerID, uint64) {
	for id, p := range t.producers {
		if missing := p.countBatchesMissingIn(other.producers[id]); missing > 0 && !p.isExpired(clockMs) {
			return id, missing
		}
	}
	return ProducerID{}, 0
}

// Classify decides whether a batch is new, a duplicate or to be rejected, without changing the
// table. It also returns the number of the batch's rejected entries. If the producer is unknown, a
// batch older than cutoffMs is rejected as a possible retry.
func (t *Table) Classify(b Batch, clockMs, cutoffMs int64) (Status, uint32) {
	if b.Seq == 0 { // sequence numbers start at 1
		return TooOldToDeduplicate, 0
	}
	p := t.producers[b.Producer]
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
	return Applied, b.Rejected
}

// Change is a change to a Table, which Stored.Replay repeats on the stored copy.
type Change struct {
	producerID           ProducerID
	seq                  uint64 // 0 if the change is no batch, but removes the expired producers
	producerLastActiveMs int64
	expiryClockMs        int64
	batchRecord
}

// Record adds a batch for which Classify returned Applied at clockMs. Its producer expires no earlier
// than producerTTL after activeMs.
func (t *Table) Record(b Batch, activeMs, clockMs int64) Change {
	c := Change{b.Producer, b.Seq, activeMs, clockMs, batchRecord{b.Hash, b.Rejected}}
	t.record(c)
	return c
}

func (t *Table) record(c Change) {
	p := t.producers[c.producerID]
	if p == nil || p.isExpired(c.expiryClockMs) {
		p = new(producer)
		t.put(c.producerID, p)
	}
	p.recordApplied(c.seq, c.batchRecord)
	p.lastBatchClockMs = max(p.lastBatchClockMs, c.producerLastActiveMs)
}

// DropExpired removes the producers that have expired at clockMs. The stored copy needs the change
// only if the clock is about to be rewound.
func (t *Table) DropExpired(clockMs int64) Change {
	t.dropExpired(clockMs, func(ProducerID) {})
	return Change{expiryClockMs: clockMs}
}

func (t *Table) dropExpired(clockMs int64, onDrop func(ProducerID)) {
	for id, p := range t.producers {
		if p.isExpired(clockMs) {
			delete(t.producers, id)
			if IsShared(id) {
				t.sharedCount--
			}
			onDrop(id)
		}
	}
}

// Append encodes the producers that have not expired at clockMs, sorted by ID:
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
func (t *Table) Append(b []byte, clockMs int64) []byte {
	ids := make([]ProducerID, 0, len(t.producers))
	for id, p := range t.producers {
		if !p.isExpired(clockMs) {
			ids = append(ids, id)
		}
	}
	return t.appendByID(b, ids)
}

// appendByID encodes the producers with the given IDs, in the format of Table.Append. It sorts
// ids.
func (t *Table) appendByID(b []byte, ids []ProducerID) []byte {
	slices.SortFunc(ids, func(a, b ProducerID) int { return bytes.Compare(a[:], b[:]) })
	b = binary.AppendUvarint(b, uint64(len(ids)))
	for _, id := range ids {
		p := t.producers[id]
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

// Parse decodes the output of Table.Append.
func Parse(b []byte) (*Table, error) {
	r := binread.Reader{Rest: b}
	n := r.Number("producers", uint64(len(b))/19) // an encoded producer has at least 19 bytes
	t := NewTable()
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
		t.put(id, p)
		before = id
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
