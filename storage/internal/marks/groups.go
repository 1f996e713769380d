package marks

import (
	"slices"
	"sync"
)

// GroupOf returns the group hash of a checkpoint, or 0 for any other mark.
func (x *Table) GroupOf(key Key) uint32 { return x.get(key).nameAndStartHash }

// EachLiveStream calls fn with the group hash of each stream that LiveStreams counts. It takes the given
// lock, which guards the table, for a few marks at a time.
func (x *Table) EachLiveStream(lock sync.Locker, atMs int64, fn func(group uint32)) {
	lock.Lock()
	all := x.headerChunks
	lock.Unlock()

	oldest := oldestActiveStreamMinute(atMs)
	for chunks := range slices.Chunk(all, chunksPerLock) {
		lock.Lock()
		for m := range headersIn(chunks) {
			if IsStreamKey(m.key) && !m.streamEnded && m.lastPointMinute() >= oldest {
				fn(m.nameAndStartHash)
			}
		}
		lock.Unlock()
	}
}
