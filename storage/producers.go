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
	// WindowSize is how many batches of one producer may be in flight: a number
	// more than that above the oldest one missing is refused.
	WindowSize = 64

	// recentRecords is for how many settled numbers at the end of the window hash
	// and refusals are kept, so that a retry gets its outcome back; older ones are
	// refused. More would answer later retries, at 12 bytes per producer and flush
	// each. Our clients number no further ahead than this.
	recentRecords = 8

	// SeenHorizon is how long ago a batch may have been numbered when its producer is
	// unknown: an older one is refused as too old to deduplicate. A producer is
	// forgotten producerTTL its last batch. Whatever was applied was numbered no later than
	// that, so who could still be answered is still known; the hour between
	// forgives a client that was told the clock late.
	SeenHorizon = 7 * 24 * time.Hour
	producerTTL = SeenHorizon + time.Hour
)

// batchRecord is what is kept of a settled batch.
type batchRecord struct {
	hash     uint64
	rejected uint32
}

// outOfOrderRecord is one that is settled above the first missing one.
type outOfOrderRecord struct {
	seq uint64
	batchRecord
}

// producer is the window of one producer.
type producer struct {
	low        uint64 // all batches up to this one are settled
	lastMs     int64  // greatest log clock at which a batch was applied, or numbered, see clock.go
	recent     [recentRecords]batchRecord
	outOfOrder []outOfOrderRecord // above low+1, ascending
}

// recentBatches returns the records of the last numbers up to low, ascending.
func (p *producer) recentBatches() []batchRecord {
	return p.recent[recentRecords-min(recentRecords, p.low):]
}

// find returns the record of a settled number. known is false for numbers so
// far below low that only their settling is known.
func (p *producer) find(seq uint64) (r batchRecord, settled, known bool) {
	if seq <= p.low {
		back := p.low - seq
		if back >= recentRecords {
			return batchRecord{}, true, false
		}
		return p.recent[recentRecords-1-back], true, true
	}
	for _, a := range p.outOfOrder {
		if a.seq == seq {
			return a.batchRecord, true, true
		}
	}
	return batchRecord{}, false, false
}

// resolve records a number that is not settled yet.
func (p *producer) resolve(seq uint64, r batchRecord) {
	if seq > p.low+1 {
		at, _ := slices.BinarySearchFunc(p.outOfOrder, seq, func(a outOfOrderRecord, seq uint64) int {
			if a.seq < seq {
				return -1
			}
			return 1
		})
		p.outOfOrder = slices.Insert(p.outOfOrder, at, outOfOrderRecord{seq, r})
		return
	}
	p.advanceLow(r)
	for len(p.outOfOrder) > 0 && p.outOfOrder[0].seq == p.low+1 {
		p.advanceLow(p.outOfOrder[0].batchRecord)
		p.outOfOrder = p.outOfOrder[1:]
	}
	if len(p.outOfOrder) == 0 {
		p.outOfOrder = nil // it may hold the memory of a long window
	}
}

func (p *producer) advanceLow(r batchRecord) {
	copy(p.recent[:], p.recent[1:])
	p.recent[recentRecords-1] = r
	p.low++
}

// countMissingIn returns how many numbers that are settled here are not in another table's
// record of the producer, which is nil where it has none.
func (p *producer) countMissingIn(o *producer) (missing uint64) {
	if o == nil {
		return p.low + uint64(len(p.outOfOrder))
	}
	unknown := func(seq uint64) uint64 {
		if _, settled, _ := o.find(seq); settled {
			return 0
		}
		return 1
	}
	for seq := o.low + 1; seq <= p.low && seq <= o.low+WindowSize; seq++ {
		missing += unknown(seq)
	}
	if p.low > o.low+WindowSize {
		missing += p.low - o.low - WindowSize
	}
	for _, a := range p.outOfOrder {
		missing += unknown(a.seq)
	}
	return missing
}

func (p *producer) state() ProducerState {
	s := ProducerState{Low: p.low, LastMs: p.lastMs}
	for _, a := range p.outOfOrder {
		s.Ahead, s.Hashes = append(s.Ahead, a.seq), append(s.Hashes, a.hash)
	}
	return s
}

// producers is the table that makes batches count once. There are two of them:
// the live one answers Apply; the other follows the flushed head and is what a
// flush stores. Storing the live one would make a replay take the entries above
// the flushed index for duplicates, and lose them.
type producers map[ProducerID]*producer

// isExpired says whether a producer is unknown at a log clock. It is a function
// of the clock alone: dropExpired only gives memory back.
func (p *producer) isExpired(clockMs int64) bool {
	return p.lastMs <= clockMs-producerTTL.Milliseconds()
}

// classifyBatch says what is to become of a batch at a log clock, and changes nothing. What
// an unknown producer numbered before the horizon may be a retry.
func (t producers) classifyBatch(b *Batch, clockMs, horizonMs int64) (Status, uint32) {
	if b.Seq == 0 { // numbers start at 1: nothing can have been settled under it
		return TooOldToDeduplicate, 0
	}
	p := t[b.Producer]
	if p == nil || p.isExpired(clockMs) {
		if b.SeenMs < horizonMs {
			return TooOldToDeduplicate, 0
		}
		p = &producer{}
	}
	r, settled, known := p.find(b.Seq)
	switch {
	case settled && known && r.hash != b.Hash:
		return Conflict, 0
	case settled && !known:
		// What was refused of it, or that it is another batch under an old
		// number, cannot be told any more.
		return TooOldToDeduplicate, 0
	case settled:
		return Duplicate, r.rejected
	case b.Seq-p.low > WindowSize:
		return SeqWindow, 0
	}
	return Applied, b.Refused
}

// resolvedBatch is a batch that was applied, as the table that follows needs it.
type resolvedBatch struct {
	id     ProducerID
	seq    uint64
	lastMs int64
	// expiryMs is the clock that the producer was judged by.
	expiryMs int64
	batchRecord

	// expireOnly stands for no batch: who is forgotten at expiryMs leaves the table.
	expireOnly bool
}

// resolve records a batch that judge said is to be applied.
func (t producers) resolve(s resolvedBatch) {
	p := t[s.id]
	if p == nil || p.isExpired(s.expiryMs) {
		p = new(producer)
		t[s.id] = p
	}
	p.resolve(s.seq, s.batchRecord)
	p.lastMs = max(p.lastMs, s.lastMs)
}

func (t producers) dropExpired(clockMs int64) {
	for id, p := range t {
		if p.isExpired(clockMs) {
			delete(t, id)
		}
	}
}

// append writes the table without those that are forgotten at the clock, in the
// order of their ids:
//
//	uvarint producers
//	per producer:
//	  0        16
//	  +--------+-------------+-------------------+----------------+
//	  | id     | uvarint low | zigzag last, ms   | uvarint ahead  |
//	  +--------+-------------+-------------------+----------------+
//	  then for the last min(low, 8) numbers up to low, ascending:
//	    u64 LE hash . uvarint refused
//	  and for each number ahead, ascending:
//	    uvarint (number - low - 1) . u64 LE hash . uvarint refused
func (t producers) append(b []byte, clockMs int64) []byte {
	ids := make([]ProducerID, 0, len(t))
	for id, p := range t {
		if !p.isExpired(clockMs) {
			ids = append(ids, id)
		}
	}
	return t.appendByID(b, ids)
}

// appendByID is append for the producers of some ids, which it sorts.
func (t producers) appendByID(b []byte, ids []ProducerID) []byte {
	slices.SortFunc(ids, func(a, b ProducerID) int { return bytes.Compare(a[:], b[:]) })
	b = binary.AppendUvarint(b, uint64(len(ids)))
	for _, id := range ids {
		p := t[id]
		b = append(b, id[:]...)
		b = binary.AppendUvarint(b, p.low)
		b = binary.AppendVarint(b, p.lastMs)
		b = binary.AppendUvarint(b, uint64(len(p.outOfOrder)))
		for _, r := range p.recentBatches() {
			b = r.append(b)
		}
		for _, a := range p.outOfOrder {
			b = a.append(binary.AppendUvarint(b, a.seq-p.low-1))
		}
	}
	return b
}

func (r batchRecord) append(b []byte) []byte {
	return binary.AppendUvarint(binary.LittleEndian.AppendUint64(b, r.hash), uint64(r.rejected))
}

func readBatchRecord(r *binread.Reader) batchRecord {
	hash := r.Next("hash", 8)
	if r.Err != nil {
		return batchRecord{}
	}
	return batchRecord{binary.LittleEndian.Uint64(hash), uint32(r.Number("refused", math.MaxUint32))}
}

func parseProducers(b []byte) (producers, error) {
	r := binread.Reader{Rest: b}
	n := r.Number("producers", uint64(len(b))/19) // the shortest one has 19 bytes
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
			return nil, errors.New("ids out of order")
		}
		t[id], before = p, id
	}
	return t, r.Done()
}

func readProducer(r *binread.Reader) *producer {
	p := &producer{low: r.Uvarint("low"), lastMs: r.Varint("last")}
	ahead := r.Number("ahead", WindowSize-1)
	if p.low == 0 && ahead == 0 {
		r.Fail("a producer without batches")
	}
	kept := p.recentBatches()
	for i := range kept {
		kept[i] = readBatchRecord(r)
	}
	above := uint64(0)
	for range ahead {
		gap := r.Number("number ahead", WindowSize-1)
		if gap <= above {
			r.Fail("numbers ahead out of order")
			return p
		}
		above = gap
		p.outOfOrder = append(p.outOfOrder, outOfOrderRecord{p.low + 1 + gap, readBatchRecord(r)})
	}
	return p
}

// producerEvictionInterval is how often, on the log clock, forgotten producers leave memory.
const producerEvictionInterval = time.Hour

func (db *DB) evictExpiredProducers() {
	if db.live.expiryMs >= db.lastEvictionMs+producerEvictionInterval.Milliseconds() {
		db.producers.dropExpired(db.live.expiryMs)
		db.sharedProducers = db.producers.countShared()
		db.dropExpiredMarks()
		db.lastEvictionMs = db.live.expiryMs
	}
}
