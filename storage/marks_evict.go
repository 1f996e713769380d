package storage

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/binread"
)

// From ClusterFormat2 on, the leader chooses which streams to evict, and proposes a write with
// Marked.Forget set. The watermark records the time of the newest point of any evicted stream. It
// is used to recognise points that are sent again after the eviction.

// StreamSilence is how long a stream must be idle before it may be evicted to admit a new stream.
// It must be at least the export interval of live senders plus stream.Refresh. With a longer time,
// replacing many senders at once needs a higher stream limit.
const StreamSilence = time.Hour

// evictionWatermarkKey is the key of the mark that holds the evictionWatermark.
var evictionWatermarkKey = MarkKey([]byte("\xffforgotten marks"))

// evictionWatermark holds the newest point time and the latest change time among all evicted
// streams, in Unix milliseconds.
type evictionWatermark struct {
	newestPointMs     int64
	lastChangeClockMs int64 // log clock of the latest change to an evicted checkpoint
}

// encode writes the value of the watermark's mark:
//
//	zigzag point time (ms) . zigzag log clock (ms)
func (w evictionWatermark) encode() []byte {
	return binary.AppendVarint(binary.AppendVarint(nil, w.newestPointMs), w.lastChangeClockMs)
}

// parseEvictionWatermark returns the zero watermark for an empty value.
func parseEvictionWatermark(b []byte) evictionWatermark {
	r := binread.Reader{Rest: b}
	return evictionWatermark{r.Varint("point time"), r.Varint("log clock")}
}

// raiseEvictionWatermark includes an evicted stream in the watermark.
func (db *DB) raiseEvictionWatermark(m markHeader) {
	w := db.marks.evictionWatermark
	db.setEvictionWatermark(evictionWatermark{max(w.newestPointMs, m.lastPointMs), max(w.lastChangeClockMs, m.lastChangeClockMs)})
}

// lowerEvictionWatermark adjusts the watermark after a clock rewind. A watermark in the future
// would make every new stream look like a replay.
func (db *DB) lowerEvictionWatermark(clockMs int64) {
	if w := db.marks.evictionWatermark; w != (evictionWatermark{}) {
		db.setEvictionWatermark(evictionWatermark{min(w.newestPointMs, clockMs), w.lastChangeClockMs})
	}
}

func (db *DB) setEvictionWatermark(w evictionWatermark) {
	if w != db.marks.evictionWatermark {
		db.setMark(evictionWatermarkKey, w.encode())
	}
}

// ForgottenMs returns the time of the newest point of all evicted streams, in Unix milliseconds, or
// 0.
func (db *DB) ForgottenMs() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.evictionWatermark.newestPointMs
}

// MarksKnownFrom returns a time on the log clock, in Unix milliseconds. No mark that was set after
// that time has been evicted or has expired.
func (db *DB) MarksKnownFrom() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return max(db.marks.evictionWatermark.lastChangeClockMs, db.appliedState.dedupCutoffMs()+(SeenHorizon-MarkMemory).Milliseconds())
}

// LiveStreams returns how many streams cannot be evicted, because they have not ended and had a
// point within StreamSilence. Before ClusterFormat2 it counts all streams.
func (db *DB) LiveStreams() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if db.cluster.Format < ClusterFormat2 {
		return db.marks.streamCount
	}
	return db.marks.countStreamsActiveSince(oldestActiveStreamMinute(db.appliedState.clockMs))
}

// oldestActiveStreamMinute returns the Unix minute that separates idle streams from active ones at
// time ms. A stream is idle if its last point lies in an earlier minute.
func oldestActiveStreamMinute(ms int64) int64 {
	return (ms - StreamSilence.Milliseconds()) / streamTimeSlotMs
}

func (x *markIndex) countStreamsActiveSince(slot int64) (n int) {
	for s, count := range x.activeStreamCountByMinute {
		if s >= slot {
			n += count
		}
	}
	return n
}

// IdleStream is a stream that may be evicted.
type IdleStream struct {
	Key    MarkKey
	Hash   uint64 // MarkHash of the checkpoint
	Sender uint64 // hash of the stream's sender; 0 if the checkpoint was written before ClusterFormat2
	LastMs int64  // time of the stream's newest point, in Unix milliseconds
}

// EndedStreams returns streams that were no longer active at the timestamp atMs, oldest first. Such
// a stream had ended, or had been idle for StreamSilence. All its points precede atMs. The limit
// argument caps the number of streams.
func (db *DB) EndedStreams(atMs int64, limit int) []IdleStream {
	db.mu.RLock()
	atMs = min(atMs, db.appliedState.clockMs)
	slot := oldestActiveStreamMinute(atMs)
	none := db.marks.countStreamsActiveSince(slot) == db.marks.streamCount
	db.mu.RUnlock()
	if none { // Skip the scan of all streams. A cluster at its stream limit would run it for every request.
		return nil
	}
	return db.oldestMatchingStreams(limit, func(m *markHeader) bool { return m.lastPointMinute() < slot || m.streamEnded && m.lastPointMs < atMs })
}

// ExpiredStreams returns up to limit streams that have not changed for MarkMemory, oldest
// first.
func (db *DB) ExpiredStreams(limit int) []IdleStream {
	return db.oldestMatchingStreams(limit, func(m *markHeader) bool { return m.isExpired(db.appliedState.expiryClockMs) })
}

// oldestMatchingStreams returns up to limit streams that satisfy match, oldest first. It calls
// match with DB.mu held.
func (db *DB) oldestMatchingStreams(limit int, match func(*markHeader) bool) []IdleStream {
	var list []IdleStream
	db.mu.RLock()
	if db.cluster.Format >= ClusterFormat2 {
		for m := range db.marks.all() {
			if match(m) && IsStreamKey(m.key) {
				list = append(list, IdleStream{m.key, m.hash, m.senderHash, m.lastPointMs})
			}
		}
	}
	db.mu.RUnlock()
	slices.SortFunc(list, func(a, b IdleStream) int {
		return cmp.Or(cmp.Compare(a.LastMs, b.LastMs), cmp.Compare(a.Sender, b.Sender))
	})
	return list[:min(limit, len(list))]
}
