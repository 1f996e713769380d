package storage

import (
	"encoding/binary"
	"math"
	"time"
)

// A request whose caller gives it an id, and no number, takes a free number of a
// producer that all such requests share. So ids cost a bounded part of the table of
// producers, however many there are, and no new kind of log entry.
//
// The id picks a ring of producers. In each producer of it, the first number that is
// missing stays open, and the numbers above are places: the record of a place says
// which request has it. They are filled in order, one producer after the other, and the
// first number is settled, which empties the producer, once its requests are old enough
// to forget.
//
//	ring   producer 0      producer 1      producer 2      producer 3 …
//	       (emptied)       o x x x x x x   o x x - - - -   (empty)
//	                       full            ^ open: next place
//
// This is exactly once by construction, whoever proposes, from however old a state:
//
//   - A place is taken once, for good: the table settles a number once, and a second
//     batch under it is a conflict.
//   - Who proposes a place has seen every place before it taken by other requests, or
//     forgotten. Which place comes next is a function of those before it alone: a ring
//     has one run of producers that are not empty, and only its old end is emptied.
//   - So if one request were counted at two places, the proposer of the later one had
//     seen the earlier one taken: by this request, which it answers as a duplicate, or
//     forgotten, which takes RequestMemory.
const (
	// RequestMemory is how long a request id is remembered at least, by the log clock.
	// Twice as long halves the rate at which ids are taken, 6,600 a second.
	RequestMemory = 10 * time.Minute

	// MaxRequests is how many ids are remembered at most. Each takes some 50 bytes of
	// memory, and 11 of each flush.
	MaxRequests = requestRings * (producersPerRing - 1) * slotsPerProducer

	requestRings     = 2048
	producersPerRing = 32 // producers in it; one stays empty, which tells the old end from the new
	slotsPerProducer = WindowSize - 1

	// minFullProducers is how many full producers of a ring are kept however old: some
	// 250,000 ids in all, so that those of before an outage are known after it.
	minFullProducers = 2
)

// RequestName tells requests apart. Ring and ID are of a hash over what names the
// request, 59 bits together. Content is of a hash over what it says: the same request with other
// content is found out but for one time in 65,536.
type RequestName struct {
	Ring    uint16 // below 2048
	ID      uint64 // below 2^48
	Content uint16
}

// NameRequest makes a name of two hashes.
func NameRequest(id, content uint64) RequestName {
	return RequestName{Ring: uint16(id>>48) % requestRings, ID: id & (1<<48 - 1), Content: uint16(content)}
}

func (r RequestName) hash() uint64 { return r.ID<<16 | uint64(r.Content) }

// RequestPlace says what the state knows of a request.
type RequestPlace struct {
	// Status is Duplicate for one that is counted, Conflict for one that was with other
	// content, SeqWindow when there is no room, and Applied when the batch of the request
	// may be proposed.
	Status Status
	// Settle are the batches to propose, in one entry: the last is without deltas, and is
	// to get those of the request. A conflict about it says that another request was
	// quicker: ask again.
	Settle []Batch
}

// PlaceRequest looks for a request, and for a place to count it.
func (db *DB) PlaceRequest(r RequestName) RequestPlace {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.producers.findRequestSlot(r, db.live.clockMs, db.live.expiryMs)
}

func (t producers) findRequestSlot(r RequestName, clockMs, expiryMs int64) RequestPlace {
	var ring [producersPerRing]*producer
	filledMs := int64(math.MaxInt64)
	for i := range ring {
		p := t[requestProducer(r.Ring, i)]
		if p == nil || p.isExpired(expiryMs) {
			p = &producer{}
		}
		for _, a := range p.outOfOrder {
			switch {
			case a.hash == r.hash():
				return RequestPlace{Status: Duplicate}
			case a.hash>>16 == r.ID:
				return RequestPlace{Status: Conflict}
			}
		}
		ring[i] = p
		if len(p.outOfOrder) == slotsPerProducer {
			// Later ones were filled later, whatever was done to the clock: the least
			// time is not before the oldest one was full.
			filledMs = min(filledMs, p.lastMs)
		}
	}
	open := producerWithNextSlot(&ring)
	oldest, full := open, producersPerRing
	for {
		oldest, full = (oldest+1)%producersPerRing, full-1
		if oldest == open || len(ring[oldest].outOfOrder) > 0 {
			break
		}
	}
	var place RequestPlace
	mustForget := len(ring[open].outOfOrder) == 0 && full == producersPerRing-1
	switch mayForget := full > 0 && clockMs-filledMs >= RequestMemory.Milliseconds(); {
	case mustForget && !mayForget:
		return RequestPlace{Status: SeqWindow}
	case mayForget && full > minFullProducers:
		place.Settle = append(place.Settle, Batch{Producer: requestProducer(r.Ring, oldest), Seq: ring[oldest].low + 1, SeenMs: clockMs})
	}
	seq := ring[open].low + 2
	for _, a := range ring[open].outOfOrder {
		if a.seq == seq {
			seq++
		}
	}
	place.Settle = append(place.Settle, Batch{Producer: requestProducer(r.Ring, open), Seq: seq, SeenMs: clockMs, Hash: r.hash()})
	return place
}

// producerWithNextSlot returns which one has the next place: the one that is partly filled, else
// the empty one behind the full ones.
func producerWithNextSlot(ring *[producersPerRing]*producer) int {
	open := 0
	for i := range ring {
		switch n := len(ring[i].outOfOrder); {
		case n > 0 && n < slotsPerProducer:
			return i
		case n > 0 && len(ring[(i+1)%producersPerRing].outOfOrder) == 0:
			open = (i + 1) % producersPerRing
		}
	}
	return open
}

// sharedProducerPrefix begins the names of producers that requests share. Those of clients are
// random.
const sharedProducerPrefix = "dmt requests"

// requestProducer names a producer of a ring:
//
//	0              12       14       16
//	+--------------+--------+--------+
//	| dmt requests | ring   | number |
//	+--------------+--------+--------+
func requestProducer(ring uint16, i int) (id ProducerID) {
	copy(id[:], sharedProducerPrefix)
	binary.BigEndian.PutUint16(id[12:], ring)
	binary.BigEndian.PutUint16(id[14:], uint16(i))
	return id
}

// SharedByRequests reports whether a producer is one that requests share. There are
// 65,536, which no limit of producers counts.
func (p ProducerID) SharedByRequests() bool {
	return string(p[:12]) == sharedProducerPrefix && binary.BigEndian.Uint16(p[12:]) < requestRings && binary.BigEndian.Uint16(p[14:]) < producersPerRing
}

// countShared counts those that requests share.
func (t producers) countShared() (n int) {
	for id := range t {
		if id.SharedByRequests() {
			n++
		}
	}
	return n
}
