package storage

import (
	"hash/crc32"
	"iter"
	"time"

	metricstream "github.com/distributed-median-tracker/dmt/internal/stream"
)

// A mark is the checkpoint of a metric stream, the record of a sender, or the watermark of evicted
// streams. The values are in the heads and the file. Memory holds a hash and the header of each
// mark, and indexes derived from the headers.

// markHeader is the part of a mark that stays in memory. The zero value means that the mark does
// not exist.
type markHeader struct {
	key               MarkKey
	hash              uint64
	lastChangeClockMs int64 // log clock of the last change

	// These fields come from the checkpoint's header. For a checkpoint without a header,
	// lastPointMs equals lastChangeClockMs and the other fields are zero.
	lastPointMs            int64
	senderHash, familyHash uint64
	groupHash              uint32
	streamEnded            bool

	checksum                    uint32 // CRC of the value; see markChecksum
	indexInGroup, indexInFamily uint32 // positions in the lists of markIndex.streamsByGroup and markIndex.streamsByFamily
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

func (m *markHeader) lastPointTimeSlot() int64 { return m.lastPointMs / streamTimeSlotMs }

// streamGroupKey identifies a group of streams: a sender's cumulative streams with the same metric
// name and start time.
type streamGroupKey struct {
	senderHash uint64
	groupHash  uint32
}

// marksPerChunk is the unit in which the memory for marks grows. A larger one wastes more in a
// small cluster, and a smaller one needs more allocations.
const marksPerChunk = 512

// markIndex is the in-memory index of all marks. Each mark has a number, which is its position in
// headerChunks. The numbers, and their order in the lists, differ between members, so Apply may
// depend only on the length of a list.
type markIndex struct {
	numbersByKey keyIndex[MarkKey]
	headerChunks []*[marksPerChunk]markHeader
	freeNumbers  []uint32 // numbers of removed marks

	streamCount int // number of marks that are checkpoints
	// number of streams that have not ended, by the minute of their last point
	activeStreamsByTimeSlot map[int64]int
	streamCountBySender     map[uint64]int // keyed by the sender's hash
	streamsByGroup          map[streamGroupKey][]uint32
	streamsByFamily         map[uint64][]uint32

	evictionWatermark evictionWatermark
}

func newMarkIndex() *markIndex {
	return &markIndex{
		activeStreamsByTimeSlot: make(map[int64]int), streamCountBySender: make(map[uint64]int),
		streamsByGroup: make(map[streamGroupKey][]uint32), streamsByFamily: make(map[uint64][]uint32),
	}
}

func (t *markIndex) len() int { return t.numbersByKey.count }

func (t *markIndex) headerAt(number uint32) *markHeader {
	return &t.headerChunks[number/marksPerChunk][number%marksPerChunk]
}

func (t *markIndex) keyAt(number uint32) MarkKey { return t.headerAt(number).key }

// get returns a copy of a mark's header, or the zero value if the mark does not exist.
func (t *markIndex) get(key MarkKey) markHeader {
	if number, ok := t.numbersByKey.find(key, t.keyAt); ok {
		return *t.headerAt(number)
	}
	return markHeader{}
}

// all yields the marks in no order. The loop body may remove the current mark.
func (t *markIndex) all() iter.Seq[*markHeader] {
	return func(yield func(*markHeader) bool) {
		for _, chunk := range t.headerChunks {
			for i := range chunk {
				if chunk[i].hash != 0 && !yield(&chunk[i]) {
					return
				}
			}
		}
	}
}

// allocateNumber returns the number for a new key.
func (t *markIndex) allocateNumber(key MarkKey) uint32 {
	number := uint32(t.numbersByKey.count)
	if last := len(t.freeNumbers) - 1; last >= 0 {
		number, t.freeNumbers = t.freeNumbers[last], t.freeNumbers[:last]
	} else if int(number) == len(t.headerChunks)*marksPerChunk {
		t.headerChunks = append(t.headerChunks, new([marksPerChunk]markHeader))
	}
	t.numbersByKey.add(key, number, t.keyAt)
	return number
}

// IsStreamKey reports whether key can identify a checkpoint. All other keys are reserved.
func IsStreamKey(key MarkKey) bool {
	return key != evictionWatermarkKey && !metricstream.IsSenderKey(key)
}

// hash returns the MarkHash of a mark, or 0 if it does not exist or has expired at clockMs. Expiry
// depends only on the clock; dropExpiredMarks merely frees the space.
func (t *markIndex) hash(key MarkKey, clockMs int64) uint64 {
	if m := t.get(key); !m.isExpired(clockMs) {
		return m.hash
	}
	return 0
}

// preconditionsHold reports whether all compare-and-swap conditions of m hold.
func (t *markIndex) preconditionsHold(m *Marked, clockMs int64) bool {
	for i := range m.Marks {
		if t.hash(m.Marks[i].Key, clockMs) != m.Marks[i].Before {
			return false
		}
	}
	if s := m.Sender; s != nil {
		if hash := t.hash(s.Key, clockMs); hash != s.Before && hash != MarkHash(s.Value) {
			return false
		}
	}
	return m.Family == 0 || len(t.streamsByFamily[m.Family]) == int(m.FamilySize)
}

// set replaces a mark. An empty value removes it.
func (t *markIndex) set(key MarkKey, value []byte, changedMs int64) {
	if key == evictionWatermarkKey {
		t.evictionWatermark = parseEvictionWatermark(value)
	}
	number, exists := t.numbersByKey.find(key, t.keyAt)
	var m markHeader
	switch {
	case len(value) > 0:
		if m = newMarkHeader(key, value, changedMs); !exists {
			number = t.allocateNumber(key)
		}
	case exists:
		t.numbersByKey.remove(key, t.keyAt)
		t.freeNumbers = append(t.freeNumbers, number)
	default:
		return
	}
	if IsStreamKey(key) {
		t.reindexCheckpoint(number, &m)
	}
	*t.headerAt(number) = m
}

func newMarkHeader(key MarkKey, value []byte, changedMs int64) markHeader {
	m := markHeader{key: key, hash: MarkHash(value), checksum: markChecksum(value), lastChangeClockMs: changedMs}
	if IsStreamKey(key) {
		h, _ := metricstream.Split(value)
		if m.lastPointMs, m.senderHash, m.familyHash, m.groupHash, m.streamEnded = h.LastMs, h.Sender, h.Family, h.Group, h.EndedMs != 0; m.senderHash == 0 {
			m.lastPointMs = changedMs
		}
	}
	return m
}

// reindexCheckpoint updates the indexes for a checkpoint that is about to be replaced by m.
func (t *markIndex) reindexCheckpoint(number uint32, m *markHeader) {
	old := t.headerAt(number)
	t.adjustStreamCounts(old, -1)
	t.adjustStreamCounts(m, 1)
	if old.senderHash != m.senderHash {
		if old.senderHash != 0 {
			adjustMapCount(t.streamCountBySender, old.senderHash, -1)
		}
		if m.senderHash != 0 {
			adjustMapCount(t.streamCountBySender, m.senderHash, 1)
		}
	}
	m.indexInGroup, m.indexInFamily = old.indexInGroup, old.indexInFamily
	if from, to := (streamGroupKey{old.senderHash, old.groupHash}), (streamGroupKey{m.senderHash, m.groupHash}); from != to {
		if from.groupHash != 0 {
			t.headerAt(swapRemove(t.streamsByGroup, from, old.indexInGroup)).indexInGroup = old.indexInGroup
		}
		if to.groupHash != 0 {
			m.indexInGroup, t.streamsByGroup[to] = uint32(len(t.streamsByGroup[to])), append(t.streamsByGroup[to], number)
		}
	}
	if old.familyHash != m.familyHash {
		if old.familyHash != 0 {
			t.headerAt(swapRemove(t.streamsByFamily, old.familyHash, old.indexInFamily)).indexInFamily = old.indexInFamily
		}
		if m.familyHash != 0 {
			m.indexInFamily, t.streamsByFamily[m.familyHash] = uint32(len(t.streamsByFamily[m.familyHash])), append(t.streamsByFamily[m.familyHash], number)
		}
	}
}

// adjustStreamCounts adds n to the stream counters for a checkpoint, if it exists.
func (t *markIndex) adjustStreamCounts(m *markHeader, n int) {
	if m.hash == 0 {
		return
	}
	if t.streamCount += n; !m.streamEnded {
		adjustMapCount(t.activeStreamsByTimeSlot, m.lastPointTimeSlot(), n)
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

// lastStreams returns the last limit streams of a list, which are usually the newest, and the
// length of the list.
func (t *markIndex) lastStreams(list []uint32, limit int) (members []metricstream.StreamRef, total int) {
	for _, number := range list[max(0, len(list)-limit):] {
		m := t.headerAt(number)
		members = append(members, metricstream.StreamRef{Key: m.key, Sender: m.senderHash})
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
func (t *markIndex) unexpiredMarks(clockMs int64) []markRecord {
	list := make([]markRecord, 0, t.len())
	for m := range t.all() {
		if !m.isExpired(clockMs) {
			list = append(list, markRecord{m.key, m.hash, m.lastChangeClockMs})
		}
	}
	return list
}

// StreamGroup returns at most limit streams of a group, and the size of the group. A group consists
// of a sender's cumulative streams with the same metric name and start time.
func (db *DB) StreamGroup(sender uint64, group uint32, limit int) ([]metricstream.StreamRef, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.lastStreams(db.marks.streamsByGroup[streamGroupKey{sender, group}], limit)
}

// StreamFamily returns at most limit streams of a family, and the size of the family. A family
// consists of the streams that differ only in their senders' attributes.
func (db *DB) StreamFamily(family uint64, limit int) ([]metricstream.StreamRef, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.lastStreams(db.marks.streamsByFamily[family], limit)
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
