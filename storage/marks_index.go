package storage

import (
	"time"

	metricstream "github.com/distributed-median-tracker/dmt/internal/stream"
)

// A mark is the checkpoint of a metric stream, the record of a sender, or the watermark of
// forgotten streams. Values are in the heads and the file. Memory holds a hash and the
// header of each, and indexes that are derived from the headers.

// mark is the part of a mark that stays in memory.
type mark struct {
	hash      uint64
	changedMs int64 // log clock

	// Header has only LastMs, which is then changedMs, for a checkpoint without one.
	metricstream.Header
	inGroup, inFamily int32 // positions in the lists of marks
}

// expired reports whether a mark has outlived MarkMemory at a log clock.
func (m mark) expired(clockMs int64) bool { return m.changedMs <= clockMs-MarkMemory.Milliseconds() }

// activeSlotMs is the resolution at which streams count as silent. A finer one makes
// LiveStreams slower.
const activeSlotMs = int64(time.Minute / time.Millisecond)

func (m mark) slot() int64 { return m.LastMs / activeSlotMs }

// groupKey names a group of streams.
type groupKey struct {
	sender uint64
	group  uint32
}

// marks holds all marks. The order within a list differs between members, so Apply may
// depend on its length only.
type marks struct {
	all map[MarkKey]mark

	streams  int            // checkpoints among all
	active   map[int64]int  // streams that have not ended, by slot
	senders  map[uint64]int // streams by sender
	groups   map[groupKey][]MarkKey
	families map[uint64][]MarkKey

	forgotten watermark
}

func newMarks() *marks {
	return &marks{
		all: make(map[MarkKey]mark), active: make(map[int64]int), senders: make(map[uint64]int),
		groups: make(map[groupKey][]MarkKey), families: make(map[uint64][]MarkKey),
	}
}

// IsStreamKey reports whether key may be that of a checkpoint. The others are reserved.
func IsStreamKey(key MarkKey) bool { return key != watermarkKey && !metricstream.IsSenderKey(key) }

// hash returns that of a mark at a log clock, 0 if there is none. That a mark has expired
// is a function of the clock alone: dropMarks only gives memory back.
func (t *marks) hash(key MarkKey, clockMs int64) uint64 {
	if m := t.all[key]; !m.expired(clockMs) {
		return m.hash
	}
	return 0
}

// permits reports whether all conditions of m hold.
func (t *marks) permits(m *Marked, clockMs int64) bool {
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
	return m.Family == 0 || len(t.families[m.Family]) == int(m.FamilySize)
}

// set replaces a mark. An empty value removes it.
func (t *marks) set(key MarkKey, value []byte, changedMs int64) {
	m := mark{hash: MarkHash(value), changedMs: changedMs}
	if IsStreamKey(key) {
		if m.Header, _ = metricstream.Split(value); m.Sender == 0 {
			m.LastMs = changedMs
		}
		t.reindex(key, &m)
	} else if key == watermarkKey {
		t.forgotten = parseWatermark(value)
	}
	if len(value) == 0 {
		delete(t.all, key)
	} else {
		t.all[key] = m
	}
}

// reindex updates the indexes for a checkpoint that is about to be replaced by m.
func (t *marks) reindex(key MarkKey, m *mark) {
	old := t.all[key]
	t.count(&old, -1)
	t.count(m, 1)
	m.inGroup, m.inFamily = old.inGroup, old.inFamily
	if from, to := (groupKey{old.Sender, old.Group}), (groupKey{m.Sender, m.Group}); from != to {
		if from.group != 0 {
			unlist(t, t.groups, from, old.inGroup, func(moved *mark) { moved.inGroup = old.inGroup })
		}
		if to.group != 0 {
			m.inGroup, t.groups[to] = int32(len(t.groups[to])), append(t.groups[to], key)
		}
	}
	if old.Family != m.Family {
		if old.Family != 0 {
			unlist(t, t.families, old.Family, old.inFamily, func(moved *mark) { moved.inFamily = old.inFamily })
		}
		if m.Family != 0 {
			m.inFamily, t.families[m.Family] = int32(len(t.families[m.Family])), append(t.families[m.Family], key)
		}
	}
}

// count adds n to the counters of a checkpoint, if it exists.
func (t *marks) count(m *mark, n int) {
	if m.hash == 0 {
		return
	}
	t.streams += n
	if m.EndedMs == 0 {
		addTo(t.active, m.slot(), n)
	}
	if m.Sender != 0 {
		addTo(t.senders, m.Sender, n)
	}
}

func addTo[K comparable](counts map[K]int, key K, n int) {
	if n += counts[key]; n == 0 {
		delete(counts, key)
	} else {
		counts[key] = n
	}
}

// unlist removes position at from a list, by moving the last key there. renumber records
// the new position in that key's mark.
func unlist[K comparable](t *marks, lists map[K][]MarkKey, name K, at int32, renumber func(*mark)) {
	list := lists[name]
	last := len(list) - 1
	if last == 0 {
		delete(lists, name)
		return
	}
	moved := t.all[list[last]]
	renumber(&moved)
	t.all[list[last]], list[at] = moved, list[last]
	lists[name] = list[:last]
}

// members returns the last limit streams of a list, which are mostly the newest.
func (t *marks) members(list []MarkKey, limit int) (members []metricstream.Member, total int) {
	for _, key := range list[max(0, len(list)-limit):] {
		members = append(members, metricstream.Member{Key: key, Sender: t.all[key].Sender})
	}
	return members, len(list)
}

// markRecord is a mark as hashes of the content have it.
type markRecord struct {
	key       MarkKey
	hash      uint64
	changedMs int64
}

// list returns the marks that have not expired at a log clock, in no order.
func (t *marks) list(clockMs int64) []markRecord {
	list := make([]markRecord, 0, len(t.all))
	for key, m := range t.all {
		if !m.expired(clockMs) {
			list = append(list, markRecord{key, m.hash, m.changedMs})
		}
	}
	return list
}

// StreamGroup returns at most limit streams of a group, and how many it has.
func (db *DB) StreamGroup(sender uint64, group uint32, limit int) ([]metricstream.Member, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.members(db.marks.groups[groupKey{sender, group}], limit)
}

// StreamFamily returns at most limit streams of a family, and how many it has.
func (db *DB) StreamFamily(family uint64, limit int) ([]metricstream.Member, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.members(db.marks.families[family], limit)
}

// MarkCount returns how many streams have a checkpoint. Before ClusterFormat2, expired
// ones leave it up to an hour late.
func (db *DB) MarkCount() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.streams
}

// MarkKeys returns the keys of all checkpoints, in no order.
func (db *DB) MarkKeys() []MarkKey {
	db.mu.RLock()
	defer db.mu.RUnlock()
	keys := make([]MarkKey, 0, db.marks.streams)
	for _, m := range db.marks.list(db.markClockMs()) {
		if IsStreamKey(m.key) {
			keys = append(keys, m.key)
		}
	}
	return keys
}
