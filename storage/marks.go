package storage

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	metricstream "github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

const (
	// MaxMarkBytes bounds the value of a mark. The leader checks it before proposing the entry.
	MaxMarkBytes = 64 << 10

	// MarkMemory is how long an unchanged mark is kept, by the expiry clock. A larger value keeps
	// the marks of departed senders for longer. From ClusterFormat2 on, the leader removes expired
	// marks through the log.
	MarkMemory = 7 * 24 * time.Hour
)

// MarkKey identifies a mark. It is derived from a hash of the stream's identity.
type MarkKey = [16]byte

// Mark is a compare-and-swap update of a replicated key-value record. The main use of such records
// is a stream's checkpoint, for example the last point of a cumulative histogram. Streams need them
// because their points have no sequence numbers.
type Mark struct {
	Key MarkKey
	// Before is the MarkHash of the expected current value, or 0 if the mark must not exist.
	Before uint64
	// Value is the new value, of at most MaxMarkBytes. An empty value deletes the mark.
	Value []byte
}

// Marked is an atomic write of deltas and mark updates. It is applied only if every mark still has
// its expected value. A write that changes a mark is therefore ingested once, because its retries
// fail that comparison.
type Marked struct {
	Marks  []Mark
	Deltas []Delta

	// The fields below need ClusterFormat2.

	// Sender updates the record of the stream's sender, by compare-and-swap. The comparison also
	// passes if the record already has the new value. The record is removed together with the
	// sender's last stream.
	Sender *Mark
	// Family, if not 0, is the hash of a family of streams: streams that differ only in their
	// senders' attributes. The write is then applied only if that family has exactly FamilySize
	// streams.
	Family     uint64
	FamilySize uint32
	// Forget is true if this write deletes checkpoints to evict their streams, rather than to move
	// them to another key. An eviction raises the time that DB.ForgottenMs returns.
	Forget bool
	// Reports take effect after Deltas.
	Reports []SeriesReport
}

// Format returns the cluster format that m needs.
func (m *Marked) Format() ClusterFormat {
	if slices.ContainsFunc(m.Deltas, func(d Delta) bool { return d.GapSeconds > 0 }) {
		return ClusterFormat7
	}
	if m.Sender != nil || m.Family != 0 || m.Forget || len(m.Reports) > 0 {
		return ClusterFormat2
	}
	return ClusterFormat1
}

// MarkHash returns 64 bits of the SHA-256 of a value. It is 0 only for an empty value. The function
// must never change, because log entries contain its results.
func MarkHash(value []byte) uint64 {
	if len(value) == 0 {
		return 0
	}
	sum := sha256.Sum256(value)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// markExpiryClockMs returns the current time for the automatic expiry of marks. From ClusterFormat2
// on, only log entries may remove marks. It then returns 0, a time at which no mark has expired.
func (db *DB) markExpiryClockMs() int64 {
	if db.cluster.Format >= ClusterFormat2 {
		return 0
	}
	return db.appliedState.expiryClockMs
}

func (db *DB) applyWriteWithMarks(m *Marked, index uint64) Outcome {
	if !db.marks.preconditionsHold(m, db.markExpiryClockMs()) {
		return Outcome{Status: Moved, Index: index}
	}
	if !db.ingestDeltas(m.Deltas, index) {
		return Outcome{Status: TotalOverflow, Index: index}
	}
	db.applyLivenessReports(m.Reports)
	if s := m.Sender; s != nil && db.marks.get(s.Key).hash != MarkHash(s.Value) {
		db.setMark(s.Key, s.Value)
	}
	for i := range m.Marks {
		key := m.Marks[i].Key
		old := db.marks.get(key)
		db.setMark(key, m.Marks[i].Value)
		if m.Forget && old.hash != 0 {
			db.raiseEvictionWatermark(old)
		}
		if old.senderHash != 0 && db.marks.streamCountBySender[old.senderHash] == 0 {
			db.setMark(metricstream.SenderKey(old.senderHash), nil)
		}
	}
	return Outcome{Status: Applied, Index: index}
}

// setMark updates a mark in memory, and queues its row for the next flush.
func (db *DB) setMark(key MarkKey, value []byte) {
	h := db.currentHead
	h.needsFlush = true
	h.markUpdateCount++
	h.sizeBytes += int64(len(value)) + deltaOverheadBytes
	db.marks.set(key, value, db.appliedState.clockMs)
	if len(value) == 0 {
		h.changedMarks[key] = nil
		return
	}
	h.changedMarks[key] = appendMark(make([]byte, 0, binary.MaxVarintLen64+len(value)), db.appliedState.clockMs, value)
}

// dropExpiredMarks deletes the marks that have expired. It does nothing from ClusterFormat2 on.
func (db *DB) dropExpiredMarks() {
	clockMs := db.markExpiryClockMs()
	if clockMs == 0 {
		return
	}
	for m := range db.marks.all() {
		if m.isExpired(clockMs) {
			db.setMark(m.key, nil)
		}
	}
}

// appendMark appends the payload of a row:
//
//	zigzag log clock of the last change (ms) . value
func appendMark(b []byte, changedMs int64, value []byte) []byte {
	return append(binary.AppendVarint(b, changedMs), value...)
}

func parseMark(b []byte) (changedMs int64, value []byte, err error) {
	r := binread.Reader{Rest: b}
	changedMs = r.Varint("changed")
	if r.Err == nil && (len(r.Rest) == 0 || len(r.Rest) > MaxMarkBytes) {
		r.Fail("mark has an invalid length of %d bytes", len(r.Rest))
	}
	return changedMs, r.Rest, r.Err
}

// writeMarks writes the marks that changed in the frozen head.
func (f *flusher) writeMarks() {
	keys := slices.SortedFunc(maps.Keys(f.frozenHead.changedMarks), compareMarkKeys)
	for i, key := range keys {
		f.yielder.maybeYield(i, deltasPerYield)
		if row := f.frozenHead.changedMarks[key]; row != nil {
			f.writer.Put(rows.TableMarks, key[:], row)
		} else {
			f.writer.Delete(rows.TableMarks, key[:])
		}
	}
	f.rowsWritten += len(keys)
	// drop the empty table, so that releases without marks can read the file
	if len(keys) > 0 && f.newState.markCount == 0 && f.writer.Err == nil {
		f.writer.Err = f.writer.Tx.DeleteBucket([]byte(rows.TableMarks))
	}
}

func compareMarkKeys(a, b MarkKey) int { return bytes.Compare(a[:], b[:]) }

// readMarks loads the marks of a file, and checks that there are n of them.
func readMarks(tx *bbolt.Tx, n uint32) (*markIndex, error) {
	list := newMarkIndex()
	if t := tx.Bucket([]byte(rows.TableMarks)); t != nil {
		if err := t.ForEach(func(key, value []byte) error {
			payload, err := rows.VerifyChecksum(rows.TableMarks, key, value)
			if err == nil && len(key) != len(MarkKey{}) {
				err = fmt.Errorf("key has an invalid length of %d bytes", len(key))
			}
			var changedMs int64
			if err == nil {
				changedMs, payload, err = parseMark(payload)
			}
			if err != nil {
				return newDamagedError(rows.TableMarks, "key "+rows.KeyText(key), err)
			}
			list.set(MarkKey(key), payload, changedMs)
			return nil
		}); err != nil {
			return nil, err
		}
	}
	if list.len() != int(n) {
		return nil, newDamagedError(rows.TableMarks, "all", fmt.Errorf("table has %d records, want %d", list.len(), n))
	}
	return list, nil
}

// errMarkReplaced means that a concurrent flush overwrote a mark during a read.
var errMarkReplaced = errors.New("a flush changed the mark while it was being read")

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

// storedMark is a mark whose value is in the file.
type storedMark struct {
	*Mark
	checksum uint32
}

// tryReadMarks makes one attempt to read marks. It reads the heads under DB.mu, and then the file
// without the lock. If a flush changes a mark in between, the mark's checksum does not match, and
// tryReadMarks returns errMarkReplaced.
func (db *DB) tryReadMarks(keys []MarkKey) ([]Mark, error) {
	list, stored := make([]Mark, len(keys)), make([]storedMark, 0, len(keys))
	db.mu.RLock()
	err, file, index := db.checkUsable(), db.file, db.appliedState.index
	for i, key := range keys {
		list[i].Key = key
		m := db.marks.get(key)
		if m.hash == 0 || m.isExpired(db.markExpiryClockMs()) {
			continue
		}
		row := db.currentHead.changedMarks[key]
		if row == nil && db.frozenHead != nil {
			row = db.frozenHead.changedMarks[key]
		}
		if list[i].Before = m.hash; row == nil {
			stored = append(stored, storedMark{&list[i], m.checksum})
			continue
		}
		_, value, _ := parseMark(row) // cannot fail: appendMark encoded the row
		list[i].Value = slices.Clip(value)
	}
	if err == nil && !file.Acquire() {
		err = ErrClosed
	}
	db.mu.RUnlock()
	if err != nil {
		return nil, err
	}
	defer file.Release()
	if db.testHookOpenView != nil {
		db.testHookOpenView()
	}
	if len(stored) == 0 {
		return list, nil
	}
	return list, fileops.Guard(func() error {
		return file.View(func(tx *bbolt.Tx) error {
			err := readStoredMarks(tx, stored)
			if err == nil {
				return nil
			}
			if s, err := readState(tx); err != nil || s.index > index {
				return cmp.Or(err, errMarkReplaced)
			}
			return err
		})
	})
}

// readStoredMarks sets the values of marks from the file.
func readStoredMarks(tx *bbolt.Tx, stored []storedMark) error {
	table := tx.Bucket([]byte(rows.TableMarks))
	if table == nil {
		return newDamagedError(rows.TableMarks, "all", rows.ErrNoTable)
	}
	cursor := table.Cursor()
	for _, m := range stored {
		key, row := cursor.Seek(m.Key[:])
		if !bytes.Equal(key, m.Key[:]) {
			row = nil
		}
		value, err := rows.VerifyChecksum(rows.TableMarks, m.Key[:], row)
		if err == nil {
			_, value, err = parseMark(value)
		}
		if err == nil && markChecksum(value) != m.checksum {
			err = errors.New("stored value differs from the value that was written")
		}
		if err != nil {
			return newDamagedError(rows.TableMarks, "key "+rows.KeyText(m.Key[:]), err)
		}
		m.Value = bytes.Clone(value)
	}
	return nil
}
