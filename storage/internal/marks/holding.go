package marks

import (
	"slices"
	"sync"
	"time"

	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// HoldingStream is a stream whose checkpoint holds values.
type HoldingStream struct {
	Key     Key
	Holding metricstream.Holding
	Age     time.Duration // since the last change of the checkpoint, by the log clock
}

// HoldingStreams returns the streams that have at least the given Holding. It takes the given lock, which guards the
// table, for a few marks at a time.
func (x *Table) HoldingStreams(lock sync.Locker, atLeast metricstream.Holding, clockMs int64) (streams []HoldingStream) {
	lock.Lock()
	all := x.headerChunks
	lock.Unlock()

	for chunks := range slices.Chunk(all, chunksPerLock) {
		lock.Lock()
		for m := range headersIn(chunks) {
			if m.holding >= atLeast {
				streams = append(streams, HoldingStream{m.key, m.holding, time.Duration(clockMs-m.lastChangeClockMs) * time.Millisecond})
			}
		}
		lock.Unlock()
	}
	return streams
}
