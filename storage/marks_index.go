package storage

import (
	"hash/crc32"
	"iter"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/layout"
	metricstream "github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
)

// A mark is the checkpoint of a metric stream, the record of a sender or of a metric's bucket
// layouts, or the watermark of evicted streams. The values are in the heads and the file. Memory holds
// a hash and the header of each mark, and indexes derived from the headers.

// markHeader is the part of a mark that stays in memory. The zero value means that the mark does
// not exist.
type markHeader struct {
	key               MarkKey
	hash              uint64
	lastChangeClockMs int64 // log clock of the last change

	// These fields come from the checkpoint's header. For a checkpoint without a header,
	// lastPointMs equals lastChangeClockMs and the other fields are zero.
	lastPointMs                  int64
	senderHash, streamFamilyHash uint64
	nameAndStartHash             uint32
	streamEnded                  bool

	checksum uint32 // CRC of the value; see markChecksum
	// indexInStreamGroup is this stream's position in its list in
	// markIndex.streamsBySenderNameAndStart. indexInStreamFamily is its position in
	// markIndex.streamsByFamily.
	indexInStreamGroup, indexInStreamFamily uint32
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// markChecksum returns a CRC of a mark's value. Readers use it to check that a row matches the
// index, at a fraction of the cost of MarkHash. It is never stored.
func markChecksum(value []byte) uint32 { return crc32.Checksum(value, castagnoli) }

// isExpired reports whether a mark has outlived MarkMemory at a log clock.
func (m *markHeader) isExpired(clockMs int64) bool {
	return m.lastChangeClockMs <= clockMs-MarkMemory.Milliseconds()
}

// streamTimeSlotMs is the time resolution for counting idle streams. A smaller value makes
// LiveStreams slower.
const streamTimeSlotMs = int64(time.Minute / time.Millisecond)

func (m *markHeader) lastPointMinute() int64 { return m.lastPointMs / streamTimeSlotMs }

// senderStreamGroupKey identifies a group of streams: a sender's cumulative streams with the same
// metric name and start time.
type senderStreamGroupKey struct {
	senderHash       uint64
	nameAndStartHash uint32
}

// marksPerChunk is the unit in which the memory for marks grows. A larger one wastes more in a
// small cluster, and a smaller one needs more allocations.
const marksPerChunk = 512

// markIndex is the in-memory index of all marks. A mark's number is its position in headerChunks.
// These numbers differ between members, and so does the order of the lists of streams. Apply may
// therefore depend only on the length of such a list.
type markIndex struct {
	markNumbersByKey index.Keys[MarkKey]
	headerChunks     []*[marksPerChunk]markHeader
	freeMarkNumbers  []uint32 // numbers of removed marks

	streamCount int // number of marks that are checkpoints
	// number of streams that have not ended, by the minute of their last point
	activeStreamCountByMinute   map[int64]int
	streamCountBySender         map[uint64]int // keyed by the sender's hash
	streamsBySenderNameAndStart map[senderStreamGroupKey][]uint32
	streamsByFamily             map[uint64][]uint32

	evictionWatermark evictionWatermark
}

func newMarkIndex() *markIndex {
	return &markIndex{
		activeStreamCountByMinute: make(map[int64]int), streamCountBySender: make(map[uint64]int),
		streamsBySenderNameAndStart: make(map[senderStreamGroupKey][]uint32), streamsByFamily: make(map[uint64][]uint32),
	}
}

func (x *markIndex) len() int { return x.markNumbersByKey.Len() }

func (x *markIndex) headerAt(number uint32) *markHeader {
	return &x.headerChunks[number/marksPerChunk][number%marksPerChunk]
}

func (x *markIndex) keyAt(number uint32) MarkKey { return x.headerAt(number).key }

// get returns a copy of a mark's header, or the zero value if the mark does not exist.
func (x *markIndex) get(key MarkKey) markHeader {
	if number, ok := x.markNumbersByKey.Find(key, x.keyAt); ok {
		return *x.headerAt(number)
	}
	return markHeader{}
}

// all yields the marks in no order. The loop body may remove the current mark.
func (x *markIndex) all() iter.Seq[*markHeader] {
	return func(yield func(*markHeader) bool) {
		for _, chunk := range x.headerChunks {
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
func (x *markIndex) allocateMarkNumber(key MarkKey) uint32 {
	number := uint32(x.markNumbersByKey.Len())
	if last := len(x.freeMarkNumbers) - 1; last >= 0 {
		number, x.freeMarkNumbers = x.freeMarkNumbers[last], x.freeMarkNumbers[:last]
	} else if int(number) == len(x.headerChunks)*marksPerChunk {
		x.headerChunks = append(x.headerChunks, new([marksPerChunk]markHeader))
	}
	x.markNumbersByKey.Add(key, number, x.keyAt)
	return number
}

// IsStreamKey reports whether key can identify a checkpoint. All other keys are reserved.
func IsStreamKey(key MarkKey) bool {
	return key != evictionWatermarkKey && !metricstream.IsSenderKey(key) && !layout.IsKey(key)
}

// hash returns the MarkHash of a mark, or 0 if it does not exist or has expired at clockMs. Expiry
// depends only on the clock; dropExpiredMarks merely frees the space.
func (x *markIndex) hash(key MarkKey, clockMs int64) uint64 {
	if m := x.get(key); !m.isExpired(clockMs) {
		return m.hash
	}
	return 0
}

// preconditionsHold reports whether all compare-and-swap conditions of m hold.
func (x *markIndex) preconditionsHold(m *Marked, clockMs int64) bool {
	for i := range m.Marks {
		if x.hash(m.Marks[i].Key, clockMs) != m.Marks[i].Before {
			return false
		}
	}
	if s := m.Sender; s != nil {
		if hash := x.hash(s.Key, clockMs); hash != s.Before && hash != MarkHash(s.Value) {
			return false
		}
	}
	return m.Family == 0 || len(x.streamsByFamily[m.Family]) == int(m.FamilySize)
}

// set replaces a mark. An empty value removes it.
func (x *markIndex) set(key MarkKey, value []byte, changedMs int64) {
	if key == evictionWatermarkKey {
		x.evictionWatermark = parseEvictionWatermark(value)
	}
	number, exists := x.markNumbersByKey.Find(key, x.keyAt)
	var m markHeader
	switch {
	case len(value) > 0:
		if m = newMarkHeader(key, value, changedMs); !exists {
			number = x.allocateMarkNumber(key)
		}
	case exists:
		x.markNumbersByKey.Remove(key, x.keyAt)
		x.freeMarkNumbers = append(x.freeMarkNumbers, number)
	default:
		return
	}
	if IsStreamKey(key) {
		x.reindexCheckpoint(number, &m)
	}
	*x.headerAt(number) = m
}

func newMarkHeader(key MarkKey, value []byte, changedMs int64) markHeader {
	m := markHeader{key: key, hash: MarkHash(value), checksum: markChecksum(value), lastChangeClockMs: changedMs}
	if IsStreamKey(key) {
		h, _ := metricstream.Split(value)
		if m.lastPointMs, m.senderHash, m.streamFamilyHash, m.nameAndStartHash, m.streamEnded = h.LastMs, h.Sender, h.Family, h.Group, h.EndedMs != 0; m.senderHash == 0 {
			m.lastPointMs = changedMs
		}
	}
	return m
}

// reindexCheckpoint updates the indexes for a checkpoint that is about to be replaced by m.
func (x *markIndex) reindexCheckpoint(number uint32, m *markHeader) {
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
	m.indexInStreamGroup, m.indexInStreamFamily = old.indexInStreamGroup, old.indexInStreamFamily
	if from, to := (senderStreamGroupKey{old.senderHash, old.nameAndStartHash}), (senderStreamGroupKey{m.senderHash, m.nameAndStartHash}); from != to {
		if from.nameAndStartHash != 0 {
			x.headerAt(swapRemove(x.streamsBySenderNameAndStart, from, old.indexInStreamGroup)).indexInStreamGroup = old.indexInStreamGroup
		}
		if to.nameAndStartHash != 0 {
			m.indexInStreamGroup, x.streamsBySenderNameAndStart[to] = uint32(len(x.streamsBySenderNameAndStart[to])), append(x.streamsBySenderNameAndStart[to], number)
		}
	}
	if old.streamFamilyHash != m.streamFamilyHash {
		if old.streamFamilyHash != 0 {
			x.headerAt(swapRemove(x.streamsByFamily, old.streamFamilyHash, old.indexInStreamFamily)).indexInStreamFamily = old.indexInStreamFamily
		}
		if m.streamFamilyHash != 0 {
			m.indexInStreamFamily, x.streamsByFamily[m.streamFamilyHash] = uint32(len(x.streamsByFamily[m.streamFamilyHash])), append(x.streamsByFamily[m.streamFamilyHash], number)
		}
	}
}

// adjustStreamCounts adds n to the stream counters for a checkpoint, if it exists.
func (x *markIndex) adjustStreamCounts(m *markHeader, n int) {
	if m.hash == 0 {
		return
	}
	if x.streamCount += n; !m.streamEnded {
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
	if list[at] = list[last]; last == 0 {
		delete(lists, name)
	} else {
		lists[name] = list[:last]
	}
	return list[at]
}

// lastStreamsOfList returns the last limit streams of a list, which are usually the newest, and the
// length of the list.
func (x *markIndex) lastStreamsOfList(list []uint32, limit int) (members []metricstream.Ref, total int) {
	for _, number := range list[max(0, len(list)-limit):] {
		m := x.headerAt(number)
		members = append(members, metricstream.Ref{Key: m.key, Sender: m.senderHash})
	}
	return members, len(list)
}

// markRecord is the part of a mark that the content hash covers.
type markRecord struct {
	key               MarkKey
	hash              uint64
	lastChangeClockMs int64
}

// unexpiredMarks returns the marks that have not expired at a log clock, in no order.
func (x *markIndex) unexpiredMarks(clockMs int64) []markRecord {
	list := make([]markRecord, 0, x.len())
	for m := range x.all() {
		if !m.isExpired(clockMs) {
			list = append(list, markRecord{m.key, m.hash, m.lastChangeClockMs})
		}
	}
	return list
}

// StreamGroup returns at most limit streams of a group, and the size of the group. A group consists
// of a sender's cumulative streams with the same metric name and start time.
func (db *DB) StreamGroup(sender uint64, group uint32, limit int) ([]metricstream.Ref, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.lastStreamsOfList(db.marks.streamsBySenderNameAndStart[senderStreamGroupKey{sender, group}], limit)
}

// StreamFamily returns at most limit streams of a family, and the size of the family. A family
// consists of the streams that differ only in their senders' attributes.
func (db *DB) StreamFamily(family uint64, limit int) ([]metricstream.Ref, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.lastStreamsOfList(db.marks.streamsByFamily[family], limit)
}

// MarkCount returns how many streams have a checkpoint. Before ClusterFormat2, an expired
// checkpoint may still be counted for up to an hour.
func (db *DB) MarkCount() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.streamCount
}

// MarkKeys returns the keys of all checkpoints, in no order.
func (db *DB) MarkKeys() []MarkKey {
	db.mu.RLock()
	defer db.mu.RUnlock()
	keys := make([]MarkKey, 0, db.marks.streamCount)
	for _, m := range db.marks.unexpiredMarks(db.markExpiryClockMs()) {
		if IsStreamKey(m.key) {
			keys = append(keys, m.key)
		}
	}
	return keys
}
