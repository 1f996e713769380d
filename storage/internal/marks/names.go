package marks

import (
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
)

// A checkpoint does not hold its metric name. The leader learns the name from the stream's points, and
// records it here to share the stream limit among the names. The names are neither replicated nor stored.

// maxNameGroups bounds the names and prefixes of streams, which take about 200 bytes each. With an ID in
// the name, every stream has a name of its own. With a smaller value, more names count only for their prefixes.
const maxNameGroups = 1 << 18

// streamNames holds the known metric names of streams.
type streamNames struct {
	shares       share.Tree
	byMarkNumber []share.ID // 0, or beyond the end, if the name is unknown
}

func (s *streamNames) get(number uint32) share.ID {
	if int(number) >= len(s.byMarkNumber) {
		return 0
	}
	return s.byMarkNumber[number]
}

func (s *streamNames) remove(number uint32) {
	if id := s.get(number); id != 0 {
		s.shares.Remove(share.Streams, id)
		s.byMarkNumber[number] = 0
	}
}

// HasUnnamedStreams reports whether the name of any stream is unknown.
func (x *Table) HasUnnamedStreams() bool { return x.names.shares.Total(share.Streams) < x.streamCount }

// IsUnnamedStream reports whether a stream has a checkpoint, but no known name.
func (x *Table) IsUnnamedStream(key Key) bool {
	number, exists := x.markNumbersByKey.Find(key, x.keyAt)
	return exists && x.names.get(number) == 0
}

// NameStream records the metric name of a stream, if IsUnnamedStream.
func (x *Table) NameStream(key Key, name string) {
	number, exists := x.markNumbersByKey.Find(key, x.keyAt)
	if !exists || x.names.get(number) != 0 {
		return
	}

	s := &x.names
	if more := int(number) + 1 - len(s.byMarkNumber); more > 0 {
		s.byMarkNumber = append(s.byMarkNumber, make([]share.ID, more)...)
	}
	s.byMarkNumber[number] = s.shares.AddBounded(share.Streams, name, maxNameGroups)
}

// Sizes returns the numbers of streams of a name, of its prefixes and of a sender.
func (x *Table) Sizes(name string, sender uint64) share.Sizes {
	sizes := x.names.shares.Sizes(share.Streams, name)
	sizes.Source = x.streamCountBySender[sender]
	return sizes
}

// Largest returns the main user of the streams that LiveStreams counts at atMs. It takes the given
// lock, which guards the table.
func (x *Table) Largest(lock sync.Locker, atMs int64) share.Largest {
	var counts []int32 // by share.ID
	x.scanLiveStreams(lock, atMs, func(number uint32) {
		id := x.names.get(number)
		if id == 0 {
			return
		}

		if more := int(id) + 1 - len(counts); more > 0 {
			counts = append(counts, make([]int32, more)...)
		}
		counts[id]++
	})

	lock.Lock()
	defer lock.Unlock()
	return x.names.shares.LargestAmong(counts)
}

// scanLiveStreams calls fn with the mark number of each stream that LiveStreams counts. It takes the given
// lock, which guards the table, for a few marks at a time.
func (x *Table) scanLiveStreams(lock sync.Locker, atMs int64, fn func(number uint32)) {
	lock.Lock()
	all := x.headerChunks
	lock.Unlock()

	var number uint32
	oldest := oldestActiveStreamMinute(atMs)
	for chunks := range slices.Chunk(all, chunksPerLock) {
		lock.Lock()
		for range len(chunks) * marksPerChunk {
			m := x.headerAt(number)
			if m.hash != 0 && !m.streamEnded && m.lastPointMinute() >= oldest && IsStreamKey(m.key) {
				fn(number)
			}
			number++
		}
		lock.Unlock()
	}
}
