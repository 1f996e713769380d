package dedup

import (
	"encoding/binary"
	"math"
	"time"
)

// A request with an idempotency key, rather than a sequence number, is assigned a free sequence
// number of a producer that such requests share. Keys therefore use a bounded part of the
// deduplication table, and need no new kind of log entry.
//
// The key selects a ring of producers. In each producer the first missing sequence number is left
// open, and the numbers above it are slots. The record of a slot identifies the request that took
// it. Slots are filled in order, one producer after another. Once a producer's requests are old
// enough to expire, its open number is applied, which empties the producer.
//
//	ring   producer 0      producer 1      producer 2      producer 3 …
//	       (emptied)       o x x x x x x   o x x - - - -   (empty)
//	                       full            ^ has the next slot
//
// A request is ingested exactly once, even if it is proposed from a stale state:
//
//   - A slot is taken only once, because a second batch with the same sequence number is a
//     conflict.
//   - The proposer of a slot has seen every earlier slot taken by another request, or expired.
//     The next slot depends only on the earlier ones: the non-empty producers of a ring are
//     contiguous, and only the oldest is ever emptied.
//   - So if a request took two slots, the proposer of the later slot had seen the earlier one.
//     It would have reported a duplicate, unless that slot had expired after RequestMemory.
const (
	// RequestMemory is the minimum time, by the log clock, for which an idempotency key is
	// remembered. Doubling it halves the sustainable rate of 6,600 keys per second.
	RequestMemory = 10 * time.Minute

	// MaxRequests is the maximum number of idempotency keys that are remembered. Each takes about
	// 50 bytes of memory, and 11 bytes per flush.
	MaxRequests = requestRingCount * (producersPerRing - 1) * slotsPerProducer

	requestRingCount = 2048
	// producersPerRing is the number of producers that take turns recording idempotency keys. One
	// of them always stays empty, to separate the oldest from the newest.
	producersPerRing = 32
	slotsPerProducer = WindowSize - 1

	// minFullProducersPerRing keeps the newest idempotency keys regardless of their age, so that
	// they survive an outage. With this many full producers in each ring, about 250,000 keys are
	// kept.
	minFullProducersPerRing = 2
)

// Request has the fields of storage.RequestName.
type Request struct {
	Ring    uint16
	ID      uint64
	Content uint16
}

// NewRequest builds a Request from the hashes of an idempotency key and of the request's content.
func NewRequest(id, content uint64) Request {
	return Request{Ring: uint16(id>>48) % requestRingCount, ID: id & (1<<48 - 1), Content: uint16(content)}
}

func (r Request) hash() uint64 { return r.ID<<16 | uint64(r.Content) }

// PlaceRequest looks up an idempotency key, given the log clock and the expiry clock. For a new key it
// returns Applied, and the batches that record the key. The last of them takes the slot.
func (t *Table) PlaceRequest(r Request, clockMs, expiryMs int64) (_ Status, batches []Batch) {
	var ring [producersPerRing]*producer
	filledMs := int64(math.MaxInt64)
	for i := range ring {
		p := t.producers[idempotencyProducerID(r.Ring, i)]
		if p == nil || p.isExpired(expiryMs) {
			p = &producer{}
		}
		for _, a := range p.outOfOrderBatches {
			switch {
			case a.contentHash == r.hash():
				return Duplicate, nil
			case a.contentHash>>16 == r.ID:
				return Conflict, nil
			}
		}
		ring[i] = p
		if len(p.outOfOrderBatches) == slotsPerProducer {
			// Find a time by which the oldest producer was full. Producers fill up in order, even
			// across a clock rewind, so the time of any full producer will do. Take the earliest.
			filledMs = min(filledMs, p.lastBatchClockMs)
		}
	}
	open := findProducerWithFreeSlot(&ring)
	oldest, full := open, producersPerRing
	for {
		oldest, full = (oldest+1)%producersPerRing, full-1
		if oldest == open || len(ring[oldest].outOfOrderBatches) > 0 {
			break
		}
	}
	mustForget := len(ring[open].outOfOrderBatches) == 0 && full == producersPerRing-1
	switch mayForget := full > 0 && clockMs-filledMs >= RequestMemory.Milliseconds(); {
	case mustForget && !mayForget:
		return SeqWindow, nil
	case mayForget && full > minFullProducersPerRing:
		id := idempotencyProducerID(r.Ring, oldest)
		batches = append(batches, Batch{Producer: id, Seq: ring[oldest].lastContiguousSeq + 1, SeenMs: clockMs})
	}
	seq := ring[open].lastContiguousSeq + 2
	for _, a := range ring[open].outOfOrderBatches {
		if a.seq == seq {
			seq++
		}
	}
	batches = append(batches, Batch{Producer: idempotencyProducerID(r.Ring, open), Seq: seq, SeenMs: clockMs, Hash: r.hash()})
	return Applied, batches
}

// findProducerWithFreeSlot returns the index of the producer that records the next idempotency key.
// That is the partly filled producer, or else the empty producer after the full ones.
func findProducerWithFreeSlot(ring *[producersPerRing]*producer) int {
	open := 0
	for i := range ring {
		switch n := len(ring[i].outOfOrderBatches); {
		case n > 0 && n < slotsPerProducer:
			return i
		case n > 0 && len(ring[(i+1)%producersPerRing].outOfOrderBatches) == 0:
			open = (i + 1) % producersPerRing
		}
	}
	return open
}

// idempotencyProducerPrefix starts the IDs of the producers that deduplicate requests with
// idempotency keys. Client producer IDs are random.
const idempotencyProducerPrefix = "dmt requests"

// idempotencyProducerID returns the ID of a producer that records idempotency keys. It is the i-th
// producer of the given ring:
//
//	0              12       14       16
//	+--------------+--------+--------+
//	| dmt requests | ring   | number |
//	+--------------+--------+--------+
func idempotencyProducerID(ring uint16, i int) (id ProducerID) {
	copy(id[:], idempotencyProducerPrefix)
	binary.BigEndian.PutUint16(id[12:], ring)
	binary.BigEndian.PutUint16(id[14:], uint16(i))
	return id
}

// IsShared reports whether p is one of the 65,536 producers shared by requests with
// idempotency keys.
func IsShared(p ProducerID) bool {
	return string(p[:12]) == idempotencyProducerPrefix &&
		binary.BigEndian.Uint16(p[12:]) < requestRingCount && binary.BigEndian.Uint16(p[14:]) < producersPerRing
}
