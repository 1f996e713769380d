package marks

import (
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
)

// A checkpoint does not hold its metric name. The leader learns the name from the stream's points, and
// records it here to share the stream limit among the names. The names are neither replicated nor stored.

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
	s.byMarkNumber[number] = s.shares.Add(share.Streams, name)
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
	lock.Lock()
	all := x.headerChunks
	lock.Unlock()

	var live share.Tree
	var number uint32
	slot := oldestActiveStreamMinute(atMs)
	for chunks := range slices.Chunk(all, chunksPerLock) {
		lock.Lock()
		for range len(chunks) * marksPerChunk {
			m, id := x.headerAt(number), x.names.get(number)
			if id != 0 && !m.streamEnded && m.lastPointMinute() >= slot {
				live.Add(share.Streams, x.names.shares.Name(id))
			}
			number++
		}
		lock.Unlock()
	}
	return live.Largest(share.Streams)
}
