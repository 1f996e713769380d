package storage

import (
	"bytes"
	"context"
	"errors"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
)

const (
	// MaxMarkBytes bounds the value of a mark. The leader checks it before proposing the entry.
	MaxMarkBytes = marks.MaxValueBytes // 64 KiB

	// MarkMemory is how long an unchanged mark is kept, by the expiry clock. A larger value keeps
	// the marks of departed senders for longer. From ClusterFormat2 on, the leader removes expired
	// marks through the log.
	MarkMemory = marks.TTL // 7 days
)

// StreamSilence is how long a stream must be idle before it may be evicted to admit a new stream.
// It must be at least the export interval of live senders plus stream.Refresh. With a longer time,
// replacing many senders at once needs a higher stream limit.
const StreamSilence = marks.StreamSilence // one hour

// Marks returns the values of the keys as of one applied index. A missing mark gives nil.
func (db *DB) Marks(ctx context.Context, keys [][16]byte) ([][]byte, error) {
	list, err := db.CurrentMarks(ctx, keys)
	if err != nil {
		return nil, err
	}
	values := make([][]byte, len(list))
	for i := range list {
		values[i] = bytes.Clone(list[i].Value)
	}
	return values, nil
}

// CurrentMarks returns the marks of the keys as of one applied index, ready for a compare-and-swap:
// Before is set to the hash of each Value. The caller must not modify the bytes of a Value.
func (db *DB) CurrentMarks(ctx context.Context, keys []MarkKey) ([]Mark, error) {
	for {
		list, err := db.tryReadMarks(keys)
		if !errors.Is(err, errMarkReplaced) {
			return list, err
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
}

// tryReadMarks makes one attempt to read marks. It reads the heads under DB.mu, and then the file
// without the lock. If a flush changes a mark in between, the mark's checksum does not match, and
// tryReadMarks returns errMarkReplaced.
func (db *DB) tryReadMarks(keys []MarkKey) ([]Mark, error) {
	r := markReader{list: make([]Mark, len(keys)), stored: make([]marks.Read, 0, len(keys))}
	db.mu.RLock()
	file, err := db.acquireFileLocked()
	r.readHeads(&db.memoryState, keys)
	db.mu.RUnlock()
	if err != nil {
		return nil, err
	}
	defer file.Release()

	db.callViewHook()
	if len(r.stored)+len(r.maybeArchived) == 0 {
		return r.list, nil
	}
	return r.list, db.health.observe(file, file.Read(r.readFile))
}

// StreamGroup returns at most limit streams of a group, and the size of the group. A group consists
// of a sender's cumulative streams with the same metric name and start time.
func (db *DB) StreamGroup(sender uint64, group uint32, limit int) ([]metricstream.Ref, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.Group(sender, group, limit)
}

// StreamFamily returns at most limit streams of a family, and the size of the family. A family
// consists of the streams that differ only in their senders' attributes.
func (db *DB) StreamFamily(family uint64, limit int) ([]metricstream.Ref, int) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.Family(family, limit)
}

// CurrentMarkHash returns the MarkHash of a stream's checkpoint, without reading the file.
func (db *DB) CurrentMarkHash(key MarkKey) uint64 {
	db.mu.RLock()
	defer db.mu.RUnlock()

	hash, _ := db.marks.Find(key, db.markExpiryClockMs())
	return hash
}

// MarkCount returns how many streams have a checkpoint. Before ClusterFormat2, an expired
// checkpoint may still be counted for up to an hour.
func (db *DB) MarkCount() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.StreamCount()
}

// MarkKeys returns the keys of all checkpoints, in no order.
func (db *DB) MarkKeys() []MarkKey {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.listStreamKeys()
}

// ForgottenMs returns the time of the newest point of all evicted streams, in Unix milliseconds, or
// 0.
func (db *DB) ForgottenMs() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.Watermark().NewestPointMs
}

// MarksKnownFrom returns a time on the log clock, in Unix milliseconds. No mark that was set after
// that time has been evicted or has expired.
func (db *DB) MarksKnownFrom() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return max(db.marks.Watermark().LastChangeMs, db.appliedState.dedupCutoffMs()+(SeenHorizon-MarkMemory).Milliseconds())
}

// LiveStreams returns how many streams cannot be evicted, because they have not ended and had a
// point within StreamSilence.
func (db *DB) LiveStreams() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.LiveStreams(db.appliedState.clockMs)
}

// HoldingStream is a stream whose checkpoint holds values.
type HoldingStream = marks.HoldingStream

// HoldingStreams returns the streams that have at least the given Holding. The list is no snapshot.
func (db *DB) HoldingStreams(atLeast metricstream.Holding) []HoldingStream {
	db.mu.RLock()
	table, clockMs := db.marks, db.appliedState.clockMs
	db.mu.RUnlock()
	return table.HoldingStreams(db.mu.RLocker(), atLeast, clockMs)
}

// IdleStream is a stream that may be evicted.
type IdleStream struct {
	Key    MarkKey
	Hash   uint64 // MarkHash of the checkpoint
	Sender uint64 // hash of the stream's sender; 0 if the checkpoint was written before ClusterFormat2
	LastMs int64  // time of the stream's newest point, in Unix milliseconds
}

func toIdleStream(s marks.IdleStream) IdleStream { return IdleStream(s) }

// EndedStreams returns streams that were no longer active at the timestamp atMs, oldest first. Such
// a stream had ended, or had been idle for StreamSilence. All its points precede atMs. The limit
// argument caps the number of streams. Streams with the Holding HoldsForSilence are omitted. The list is
// no snapshot: a stream that changes during the call may be omitted, or listed with an outdated Hash.
func (db *DB) EndedStreams(atMs int64, limit int) []IdleStream {
	db.mu.RLock()
	table, atMs := db.marks, min(atMs, db.appliedState.clockMs)
	none := table.LiveStreams(atMs) == table.StreamCount()
	db.mu.RUnlock()
	if none { // Skip the scan of all streams. A cluster at its stream limit would run it for every request.
		return nil
	}
	return lists.Map(table.EndedStreams(db.mu.RLocker(), atMs, limit), toIdleStream)
}

// ExpiredStreams returns up to limit streams that have not changed for MarkMemory, oldest
// first.
func (db *DB) ExpiredStreams(limit int) []IdleStream {
	db.mu.RLock()
	table, expiryMs := db.marks, db.appliedState.expiryClockMs
	db.mu.RUnlock()
	return lists.Map(table.ExpiredStreams(db.mu.RLocker(), expiryMs, limit), toIdleStream)
}

// LedgerKey returns the key of a record in the ledger of loads, which needs ClusterFormat11. The first byte of its value
// is 0, or 1 if it expires after MarkMemory.
func LedgerKey(identity string) MarkKey { return marks.LedgerKey(identity) }

// SurplusLedgerRecords returns the removals of up to limit records of the ledger. If it has more than maxCount, they are
// those that expire first, and then the oldest. Otherwise they are the expired ones.
func (db *DB) SurplusLedgerRecords(maxCount, limit int) []Marked {
	db.mu.RLock()
	table, count, byMs := db.marks, db.marks.LedgerCount(), db.appliedState.expiryClockMs
	db.mu.RUnlock()

	switch {
	case count == 0:
		return nil
	case count > maxCount:
		byMs = math.MaxInt64
	}
	return lists.Map(table.ExpiringLedgerRecords(db.mu.RLocker(), byMs, limit), func(s marks.IdleStream) Marked {
		return Marked{Marks: []Mark{{Key: s.Key, Before: s.Hash}}}
	})
}

// LedgerCount returns the number of records in the ledger of loads.
func (db *DB) LedgerCount() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.marks.LedgerCount()
}
