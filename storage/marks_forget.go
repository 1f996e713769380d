package storage

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/binread"
)

// From ClusterFormat2 on, streams are forgotten only through the log: the leader chooses
// them, and a Marked with Forget removes them. The state keeps a watermark of all that
// was removed, so that a replay of their points can be recognised.

// StreamSilence is how long a stream has no point before it may make room for a new one.
// It must exceed the export interval of live senders by stream.Refresh. A longer time
// needs more room during a roll-out.
const StreamSilence = time.Hour

// watermarkKey is the key of the mark that holds the watermark.
var watermarkKey = MarkKey([]byte("\xffforgotten marks"))

// watermark holds the greatest times of all forgotten streams, in Unix milliseconds.
type watermark struct {
	lastMs    int64 // of a point
	changedMs int64 // log clock
}

// encode writes the value of the watermark's mark:
//
//	zigzag point time (ms) . zigzag log clock (ms)
func (w watermark) encode() []byte {
	return binary.AppendVarint(binary.AppendVarint(nil, w.lastMs), w.changedMs)
}

// parseWatermark returns the zero watermark for an empty value.
func parseWatermark(b []byte) watermark {
	r := binread.Reader{Rest: b}
	return watermark{r.Varint("point time"), r.Varint("log clock")}
}

// raiseWatermark includes a forgotten stream in the watermark.
func (db *DB) raiseWatermark(m markHeader) {
	w := db.marks.watermark
	db.setWatermark(watermark{max(w.lastMs, m.lastMs), max(w.changedMs, m.changedMs)})
}

// lowerWatermark follows a log clock that is set back. A watermark in the future would
// make every new stream look like a replay.
func (db *DB) lowerWatermark(clockMs int64) {
	if w := db.marks.watermark; w != (watermark{}) {
		db.setWatermark(watermark{min(w.lastMs, clockMs), w.changedMs})
	}
}

func (db *DB) setWatermark(w watermark) {
	if w != db.marks.watermark {
		db.setMark(watermarkKey, w.encode())
	}
}

// ForgottenMs returns the time of the newest point of all streams that were forgotten
// through the log, in Unix milliseconds, or 0.
func (db *DB) ForgottenMs() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.watermark.lastMs
}

// MarksKnownFrom returns the log clock, in unix milliseconds, after which no mark was set that
// is forgotten by now.
func (db *DB) MarksKnownFrom() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return max(db.marks.watermark.changedMs, db.live.dedupCutoffMs()+(SeenHorizon-MarkMemory).Milliseconds())
}

// LiveStreams returns how many streams cannot make room for new ones: they have not ended,
// and have had a point within StreamSilence. Before ClusterFormat2 that is all of them.
func (db *DB) LiveStreams() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if db.cluster.Format < ClusterFormat2 {
		return db.marks.streams
	}
	return db.marks.countActiveSince(firstActiveSlot(db.live.clockMs))
}

// firstActiveSlot returns the first slot of the streams that are not silent at a time.
func firstActiveSlot(ms int64) int64 { return (ms - StreamSilence.Milliseconds()) / activeSlotMs }

func (t *markIndex) countActiveSince(slot int64) (n int) {
	for s, count := range t.active {
		if s >= slot {
			n += count
		}
	}
	return n
}

// IdleStream is a stream that may be forgotten.
type IdleStream struct {
	Key    MarkKey
	Hash   uint64 // of its checkpoint
	Sender uint64 // 0 for a checkpoint of ClusterFormat1
	LastMs int64  // time of its newest point
}

// EndedStreams returns up to limit streams that have ended or are silent at the point time
// atMs, oldest first. Their newest points are all before atMs.
func (db *DB) EndedStreams(atMs int64, limit int) []IdleStream {
	db.mu.RLock()
	atMs = min(atMs, db.live.clockMs)
	slot := firstActiveSlot(atMs)
	none := db.marks.countActiveSince(slot) == db.marks.streams
	db.mu.RUnlock()
	if none { // spares a cluster at its limit the scan
		return nil
	}
	return db.idleStreams(limit, func(m *markHeader) bool { return m.activitySlot() < slot || m.ended && m.lastMs < atMs })
}

// ExpiredStreams returns up to limit streams that have not changed for MarkMemory, oldest
// first.
func (db *DB) ExpiredStreams(limit int) []IdleStream {
	return db.idleStreams(limit, func(m *markHeader) bool { return m.expired(db.live.expiryMs) })
}

// idleStreams calls match while it holds DB.mu.
func (db *DB) idleStreams(limit int, match func(*markHeader) bool) []IdleStream {
	var list []IdleStream
	db.mu.RLock()
	if db.cluster.Format >= ClusterFormat2 {
		for m := range db.marks.all() {
			if match(m) && IsStreamKey(m.key) {
				list = append(list, IdleStream{m.key, m.hash, m.sender, m.lastMs})
			}
		}
	}
	db.mu.RUnlock()
	slices.SortFunc(list, func(a, b IdleStream) int {
		return cmp.Or(cmp.Compare(a.LastMs, b.LastMs), cmp.Compare(a.Sender, b.Sender))
	})
	return list[:min(limit, len(list))]
}
