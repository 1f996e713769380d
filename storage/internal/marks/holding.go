package marks

import (
	"slices"
	"sync"

	metricstream "github.com/distributed-median-tracker/dmt/internal/stream"
)

// HoldingStreams returns the keys of the checkpoints that hold values, and that keep accepts. It takes the given
// lock, which guards the table, for a few marks at a time.
func (x *Table) HoldingStreams(lock sync.Locker, keep func(h metricstream.Holding, lastChangeMs int64) bool) (keys []Key) {
	lock.Lock()
	all := x.headerChunks
	lock.Unlock()

	for chunks := range slices.Chunk(all, chunksPerLock) {
		lock.Lock()
		for m := range headersIn(chunks) {
			if m.holding != metricstream.HoldsNothing && keep(m.holding, m.lastChangeClockMs) {
				keys = append(keys, m.key)
			}
		}
		lock.Unlock()
	}
	return keys
}
