package marks

import (
	"cmp"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// From ClusterFormat2 on, the leader chooses which streams to evict, and proposes a write with
// Marked.Forget set. The watermark records the time of the newest point of any evicted stream. It
// is used to recognise points that are sent again after the eviction.

// evictionWatermarkKey is the key of the mark that holds the Watermark.
var evictionWatermarkKey = Key([]byte("\xffforgotten marks"))

// Watermark holds the newest point time and the latest change time among all evicted
// streams, in Unix milliseconds.
type Watermark struct {
	NewestPointMs int64
	LastChangeMs  int64 // log clock of the latest change to an evicted checkpoint
}

// Watermark returns the current watermark, which is zero before the first eviction.
func (x *Table) Watermark() Watermark { return x.watermark }

// encode writes the value of the watermark's mark:
//
//	zigzag point time (ms) . zigzag log clock (ms)
func (w Watermark) encode() []byte {
	return binary.AppendVarint(binary.AppendVarint(nil, w.NewestPointMs), w.LastChangeMs)
}

// parseEvictionWatermark returns the zero watermark for an empty value.
func parseEvictionWatermark(b []byte) Watermark {
	r := binread.Reader{Rest: b}
	return Watermark{r.Varint("point time"), r.Varint("log clock")}
}

// LowerWatermark adjusts the watermark after a clock rewind. A watermark in the future
// would make every new stream look like a replay.
func (e Editor) LowerWatermark() {
	if w := e.table.watermark; w != (Watermark{}) {
		e.setWatermark(Watermark{min(w.NewestPointMs, e.clockMs), w.LastChangeMs})
	}
}

func (e Editor) setWatermark(w Watermark) {
	if w != e.table.watermark {
		e.set(evictionWatermarkKey, w.encode())
	}
}

// oldestActiveStreamMinute returns the Unix minute that separates idle streams from active ones at
// time ms. A stream is idle if its last point lies in an earlier minute.
func oldestActiveStreamMinute(ms int64) int64 {
	return (ms - StreamSilence.Milliseconds()) / streamTimeSlotMs
}

// LiveStreams returns how many streams have not ended, and had a point within StreamSilence before atMs.
func (x *Table) LiveStreams(atMs int64) (n int) {
	slot := oldestActiveStreamMinute(atMs)
	for s, count := range x.activeStreamCountByMinute {
		if s >= slot {
			n += count
		}
	}
	return n
}

// IdleStream is a stream that may be evicted.
type IdleStream struct {
	Key    Key
	Hash   uint64 // Hash of the checkpoint
	Sender uint64 // hash of the stream's sender; 0 if the checkpoint was written before ClusterFormat2
	LastMs int64  // time of the stream's newest point, in Unix milliseconds
}

// EndedStreams returns up to limit streams that had ended or were idle at atMs, oldest first. It takes
// the given lock, which guards the table.
func (x *Table) EndedStreams(lock sync.Locker, atMs int64, limit int) []IdleStream {
	slot := oldestActiveStreamMinute(atMs)
	return x.oldestMarks(lock, limit, IsStreamKey, func(m *header) bool {
		// In a backlog or after an outage, a stream is idle before the leader has settled its held values.
		return m.holding != metricstream.HoldsForSilence && (m.lastPointMinute() < slot || m.streamEnded && m.lastPointMs < atMs)
	})
}

// ExpiredStreams is like EndedStreams, for the streams that have expired at a time of the expiry clock.
func (x *Table) ExpiredStreams(lock sync.Locker, expiryMs int64, limit int) []IdleStream {
	return x.oldestMarks(lock, limit, IsStreamKey, func(m *header) bool { return m.isExpired(expiryMs) })
}

// chunksPerLock is how many chunks of marks a search examines before it releases the lock. A larger
// value delays writers for longer. With a smaller one, the search waits for more of them.
const chunksPerLock = 8

// oldestMarks returns up to limit marks of a kind that satisfy match, oldest first. A mark keeps its position
// while the lock is released, so every mark that does not change is examined once.
func (x *Table) oldestMarks(lock sync.Locker, limit int, isOfKind func(Key) bool, match func(*header) bool) []IdleStream {
	var oldest, found []IdleStream
	lock.Lock()
	all := x.headerChunks
	lock.Unlock()
	for chunks := range slices.Chunk(all, chunksPerLock) {
		found = found[:0]
		lock.Lock()
		for m := range headersIn(chunks) {
			if match(m) && isOfKind(m.key) {
				found = append(found, IdleStream{m.key, m.hash, m.senderHash, m.lastPointMs})
			}
		}
		lock.Unlock()
		for _, s := range found {
			oldest = keepOldest(oldest, s, limit)
		}
	}
	slices.SortFunc(oldest, compareIdleStreams)
	return oldest
}

// keepOldest adds s to a list of the oldest limit streams. A full list is a binary heap with the newest
// stream at its root.
func keepOldest(list []IdleStream, s IdleStream, limit int) []IdleStream {
	if len(list) < limit {
		if list = append(list, s); len(list) == limit {
			slices.SortFunc(list, func(a, b IdleStream) int { return compareIdleStreams(b, a) })
		}
		return list
	}
	// s replaces the root if it is older, and then sinks below its newer children.
	for i := 0; i < len(list) && compareIdleStreams(s, list[i]) < 0; {
		if i > 0 {
			list[(i-1)/2] = list[i]
		}
		list[i] = s
		if i = 2*i + 1; i+1 < len(list) && compareIdleStreams(list[i], list[i+1]) < 0 {
			i++
		}
	}
	return list
}

func compareIdleStreams(a, b IdleStream) int {
	return cmp.Or(cmp.Compare(a.LastMs, b.LastMs), cmp.Compare(a.Sender, b.Sender))
}
