// Package marks keeps the replicated key-value records that are updated by compare-and-swap.
//
// A mark is the checkpoint of a metric stream, the record of a sender or of a metric's bucket layouts,
// a record of the ledger of loads, or the watermark of evicted streams. The values are in Changes until they are
// flushed, and then in the file. A Table holds a hash and the header of each mark, and indexes derived from the headers.
//
// Times are in Unix milliseconds. The types are not safe for concurrent use. See "Marks" in the
// DESIGN.md of package storage.
package marks

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"iter"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
)

// Package storage documents these limits.
const (
	MaxValueBytes = 64 << 10
	TTL           = 7 * 24 * time.Hour
	StreamSilence = time.Hour
)

// Key identifies a mark.
type Key = [16]byte

// Hash returns 64 bits of the SHA-256 of a value. It is 0 only for an empty value. The function
// must never change, because log entries contain its results.
func Hash(value []byte) uint64 {
	if len(value) == 0 {
		return 0
	}
	sum := sha256.Sum256(value)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// header is the part of a mark that stays in memory. The zero value means that the mark does
// not exist.
type header struct {
	key               Key
	hash              uint64
	lastChangeClockMs int64 // log clock of the last change

	// These fields come from the checkpoint's header. For a checkpoint without a header,
	// lastPointMs equals lastChangeClockMs and the other fields are zero. A record of the ledger has its time of
	// expiry in lastPointMs.
	lastPointMs            int64
	senderHash, familyHash uint64
	nameAndStartHash       uint32
	streamEnded            bool
	holding                metricstream.Holding

	checksum uint32  // CRC of the value; see markChecksum
	edges    edgesID // the list that the row refers to
	// indexInGroup is this stream's position in its list in
	// Table.streamsByGroup. indexInFamily is its position in
	// Table.streamsByFamily.
	indexInGroup, indexInFamily uint32
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// markChecksum returns a CRC of a mark's value. Readers use it to check that a row matches the
// index, at a fraction of the cost of Hash. It is never stored.
func markChecksum(value []byte) uint32 { return crc32.Checksum(value, castagnoli) }

// isExpired reports whether a mark has outlived TTL at a log clock.
func (m *header) isExpired(clockMs int64) bool {
	return m.lastChangeClockMs <= clockMs-TTL.Milliseconds()
}

// streamTimeSlotMs is the time resolution for counting idle streams. A smaller value makes
// LiveStreams slower.
const streamTimeSlotMs = int64(time.Minute / time.Millisecond)

func (m *header) lastPointMinute() int64 { return m.lastPointMs / streamTimeSlotMs }

// groupKey identifies a group of streams: a sender's cumulative streams with the same
// metric name and start time.
type groupKey struct {
	senderHash       uint64
	nameAndStartHash uint32
}

// marksPerChunk is the unit in which the memory for marks grows. A larger one wastes more in a
// small cluster, and a smaller one needs more allocations.
const marksPerChunk = 512

// Table is the in-memory index of all marks. A mark's number is its position in headerChunks.
// These numbers differ between members, and so does the order of the lists of streams. Apply may
// therefore depend only on the length of such a list.
type Table struct {
	markNumbersByKey index.Keys[Key]
	headerChunks     []*[marksPerChunk]header
	freeMarkNumbers  []uint32 // numbers of removed marks

	streamCount int // number of marks that are checkpoints
	ledgerCount int // number of marks that are records of the ledger
	// number of streams that have not ended, by the minute of their last point
	activeStreamCountByMinute map[int64]int
	streamCountBySender       map[uint64]int // keyed by the sender's hash
	streamsByGroup            map[groupKey][]uint32
	streamsByFamily           map[uint64][]uint32

	names     streamNames
	edges     sharedEdges
	watermark Watermark
}

// NewTable returns an empty table.
func NewTable() *Table {
	return &Table{
		activeStreamCountByMinute: make(map[int64]int), streamCountBySender: make(map[uint64]int),
		streamsByGroup: make(map[groupKey][]uint32), streamsByFamily: make(map[uint64][]uint32), edges: make(sharedEdges),
	}
}

// Len returns the number of marks, including expired ones.
func (x *Table) Len() int { return x.markNumbersByKey.Len() }

// StreamCount returns the number of marks that are checkpoints.
func (x *Table) StreamCount() int { return x.streamCount }

func (x *Table) headerAt(number uint32) *header {
	return &x.headerChunks[number/marksPerChunk][number%marksPerChunk]
}

func (x *Table) keyAt(number uint32) Key { return x.headerAt(number).key }

// get returns a copy of a mark's header, or the zero value if the mark does not exist.
func (x *Table) get(key Key) header {
	if number, ok := x.markNumbersByKey.Find(key, x.keyAt); ok {
		return *x.headerAt(number)
	}
	return header{}
}

// headersIn yields the marks of some chunks. The loop body may remove the current mark.
func headersIn(chunks []*[marksPerChunk]header) iter.Seq[*header] {
	return func(yield func(*header) bool) {
		for _, chunk := range chunks {
			for i := range chunk {
				if chunk[i].hash != 0 && !yield(&chunk[i]) {
					return
				}
			}
		}
	}
}

// allocateMarkNumber assigns a position in headerChunks to a new mark, reusing a free position if
// possible.
func (x *Table) allocateMarkNumber(key Key) uint32 {
	number := uint32(x.markNumbersByKey.Len())
	if last := len(x.freeMarkNumbers) - 1; last >= 0 {
		number, x.freeMarkNumbers = x.freeMarkNumbers[last], x.freeMarkNumbers[:last]
	} else if int(number) == len(x.headerChunks)*marksPerChunk {
		x.headerChunks = append(x.headerChunks, new([marksPerChunk]header))
	}
	x.markNumbersByKey.Add(key, number, x.keyAt)
	return number
}

// IsStreamKey reports whether key can identify a checkpoint. All other keys are reserved.
func IsStreamKey(key Key) bool {
	return key != evictionWatermarkKey && !metricstream.IsSenderKey(key) && !layout.IsKey(key) && !IsLedgerKey(key)
}

// Find returns the Hash of a mark, and the Version that ReadValues needs. Both are zero if the mark does
// not exist or has expired at clockMs. Expiry depends only on the clock; DropExpired merely frees the space.
func (x *Table) Find(key Key, clockMs int64) (hash uint64, v Version) {
	if m := x.get(key); !m.isExpired(clockMs) {
		return m.hash, Version{m.checksum, x.edges[m.edges].encoded}
	}
	return 0, Version{}
}

// Editor changes a table at one time of the log clock, and records the changes for the next flush.
type Editor struct {
	table   *Table
	changes *Changes
	clockMs int64
}

// Edit returns an editor that records its changes in c.
func (x *Table) Edit(c *Changes, clockMs int64) Editor { return Editor{x, c, clockMs} }

func (e Editor) set(key Key, value []byte) {
	shared := e.table.edges
	id := shared.acquire(findEdges(key, value), e.changes)
	shared.release(e.table.set(key, value, e.clockMs, id), e.changes)
	e.changes.add(key, value, e.clockMs, shared[id].encoded)
}

// SetSender replaces the record of a sender, unless it already has the value.
func (e Editor) SetSender(key Key, value []byte) {
	if e.table.get(key).hash != Hash(value) {
		e.set(key, value)
	}
}

// Set replaces a mark. An empty value removes it, and the last stream of a sender takes the sender's
// record with it. If evict is set, the watermark is raised to include the old checkpoint.
func (e Editor) Set(key Key, value []byte, evict bool) {
	old := e.table.get(key)
	e.set(key, value)
	w := e.table.watermark
	if evict && old.hash != 0 {
		e.setWatermark(Watermark{max(w.NewestPointMs, old.lastPointMs), max(w.LastChangeMs, old.lastChangeClockMs)})
	}
	if old.senderHash != 0 && e.table.streamCountBySender[old.senderHash] == 0 {
		e.set(metricstream.SenderKey(old.senderHash), nil)
	}
}

// Unload removes a mark from memory, because the file now holds it outside the table of marks.
func (e Editor) Unload(key Key) {
	e.table.edges.release(e.table.set(key, nil, 0, 0), e.changes)
}

// Restore undoes Unload. The next flush writes the mark to the table of marks.
func (e Editor) Restore(key Key, s Stored) {
	Editor{e.table, e.changes, s.ChangedMs}.set(key, s.Value)
}

// DropExpired removes the marks that have expired at a time of the expiry clock.
func (e Editor) DropExpired(expiryMs int64) {
	for m := range headersIn(e.table.headerChunks) {
		if m.isExpired(expiryMs) {
			e.set(m.key, nil)
		}
	}
}

// set replaces a mark, and returns the list that it referred to. An empty value removes the mark.
func (x *Table) set(key Key, value []byte, changedMs int64, edges edgesID) (previous edgesID) {
	if key == evictionWatermarkKey {
		x.watermark = parseEvictionWatermark(value)
	}
	number, exists := x.markNumbersByKey.Find(key, x.keyAt)
	var m header
	switch {
	case len(value) > 0:
		m = newHeader(key, value, changedMs)
		if !exists {
			number = x.allocateMarkNumber(key)
		}
	case exists:
		x.markNumbersByKey.Remove(key, x.keyAt)
		x.freeMarkNumbers = append(x.freeMarkNumbers, number)
		x.names.remove(number)
	default:
		return 0
	}
	if IsStreamKey(key) {
		x.reindexCheckpoint(number, &m)
	}
	if IsLedgerKey(key) {
		x.ledgerCount += cmp.Compare(min(m.hash, 1), min(x.headerAt(number).hash, 1))
	}
	previous, m.edges = x.headerAt(number).edges, edges
	*x.headerAt(number) = m
	return previous
}

func newHeader(key Key, value []byte, changedMs int64) header {
	m := header{key: key, hash: Hash(value), checksum: markChecksum(value), lastChangeClockMs: changedMs}
	if IsStreamKey(key) {
		h, _ := metricstream.Split(value)
		m.senderHash, m.familyHash, m.nameAndStartHash = h.Sender, h.Family, h.Group
		m.lastPointMs = h.LastMs
		m.streamEnded = h.EndedMs != 0
		m.holding = metricstream.HoldingOf(value)
		if m.senderHash == 0 {
			m.lastPointMs = changedMs
		}
	}
	if IsLedgerKey(key) {
		m.lastPointMs = ledgerExpiryMs(value, changedMs)
	}
	return m
}

// reindexCheckpoint updates the indexes for a checkpoint that is about to be replaced by m.
func (x *Table) reindexCheckpoint(number uint32, m *header) {
	old := x.headerAt(number)
	x.adjustStreamCounts(old, -1)
	x.adjustStreamCounts(m, 1)
	if old.senderHash != m.senderHash {
		if old.senderHash != 0 {
			adjustMapCount(x.streamCountBySender, old.senderHash, -1)
		}
		if m.senderHash != 0 {
			adjustMapCount(x.streamCountBySender, m.senderHash, 1)
		}
	}
	m.indexInGroup, m.indexInFamily = old.indexInGroup, old.indexInFamily
	if from, to := (groupKey{old.senderHash, old.nameAndStartHash}), (groupKey{m.senderHash, m.nameAndStartHash}); from != to {
		if from.nameAndStartHash != 0 {
			x.headerAt(swapRemove(x.streamsByGroup, from, old.indexInGroup)).indexInGroup = old.indexInGroup
		}
		if to.nameAndStartHash != 0 {
			m.indexInGroup, x.streamsByGroup[to] = uint32(len(x.streamsByGroup[to])), append(x.streamsByGroup[to], number)
		}
	}
	if old.familyHash != m.familyHash {
		if old.familyHash != 0 {
			x.headerAt(swapRemove(x.streamsByFamily, old.familyHash, old.indexInFamily)).indexInFamily = old.indexInFamily
		}
		if m.familyHash != 0 {
			m.indexInFamily = uint32(len(x.streamsByFamily[m.familyHash]))
			x.streamsByFamily[m.familyHash] = append(x.streamsByFamily[m.familyHash], number)
		}
	}
}

// adjustStreamCounts adds n to the stream counters for a checkpoint, if it exists.
func (x *Table) adjustStreamCounts(m *header, n int) {
	if m.hash == 0 {
		return
	}
	x.streamCount += n
	if !m.streamEnded {
		adjustMapCount(x.activeStreamCountByMinute, m.lastPointMinute(), n)
	}
}

func adjustMapCount[K comparable](counts map[K]int, key K, n int) {
	if n += counts[key]; n == 0 {
		delete(counts, key)
	} else {
		counts[key] = n
	}
}

// swapRemove removes the element at index at from lists[name] by moving the last element there, and
// returns the moved element.
func swapRemove[K comparable](lists map[K][]uint32, name K, at uint32) (moved uint32) {
	list := lists[name]
	last := len(list) - 1
	list[at] = list[last]
	if last == 0 {
		delete(lists, name)
	} else {
		lists[name] = list[:last]
	}
	return list[at]
}

// lastStreamsOfList returns the last limit streams of a list, which are usually the newest, and the
// length of the list.
func (x *Table) lastStreamsOfList(list []uint32, limit int) (members []metricstream.Ref, total int) {
	for _, number := range list[max(0, len(list)-limit):] {
		m := x.headerAt(number)
		members = append(members, metricstream.Ref{Key: m.key, Sender: m.senderHash})
	}
	return members, len(list)
}

// Group returns at most limit streams of a sender's group, and the size of the group.
func (x *Table) Group(sender uint64, group uint32, limit int) ([]metricstream.Ref, int) {
	return x.lastStreamsOfList(x.streamsByGroup[groupKey{sender, group}], limit)
}

// Family returns at most limit streams of a family, and the size of the family.
func (x *Table) Family(family uint64, limit int) ([]metricstream.Ref, int) {
	return x.lastStreamsOfList(x.streamsByFamily[family], limit)
}

// Record is the part of a mark that the content hash covers.
type Record struct {
	Key          Key
	Hash         uint64
	LastChangeMs int64
}

// Unexpired returns the marks that have not expired at a log clock, in no order.
func (x *Table) Unexpired(clockMs int64) []Record {
	list := make([]Record, 0, x.Len())
	for m := range headersIn(x.headerChunks) {
		if !m.isExpired(clockMs) {
			list = append(list, Record{m.key, m.hash, m.lastChangeClockMs})
		}
	}
	return list
}
