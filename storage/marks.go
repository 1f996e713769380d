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
	// MaxMarkBytes bounds the value of a mark. It is checked before the log.
	MaxMarkBytes = 64 << 10

	// MarkMemory is how long a mark is remembered that does not change, by the clock
	// that expiry goes by. More keeps those of senders that are gone for longer. From
	// ClusterFormat2 on, the leader forgets such marks through the log.
	MarkMemory = 7 * 24 * time.Hour
)

// MarkKey names a mark. It is of a hash over what names the stream.
type MarkKey = [16]byte

// Mark replaces what the cluster remembers, beside values, of a stream of somebody who
// does not number what he sends: the last point of a cumulative histogram, for example.
type Mark struct {
	Key MarkKey
	// Before is the MarkHash of the value that is replaced; 0 for none.
	Before uint64
	// Value has at most MaxMarkBytes. An empty one forgets the mark.
	Value []byte
}

// Marked is values that are counted if every mark is as it was: all of it or nothing.
// So it is counted once, however often it is sent, if one of its marks changes.
type Marked struct {
	Marks  []Mark
	Deltas []Delta

	// The other fields need ClusterFormat2.

	// Sender is the record of the stream's sender. Unlike Marks, it may already have its
	// new value. It is removed with the sender's last stream.
	Sender *Mark
	// Family, if not 0, is a family of streams that must have FamilySize members.
	Family     uint64
	FamilySize uint32
	// Forget says that the streams that Marks remove are gone, and have not moved to
	// another key. This raises ForgottenMs.
	Forget bool
	// Reports take effect after Deltas.
	Reports []SeriesReport
}

// Format returns the cluster format that m needs.
func (m *Marked) Format() ClusterFormat {
	if m.Sender != nil || m.Family != 0 || m.Forget || len(m.Reports) > 0 {
		return ClusterFormat2
	}
	return ClusterFormat1
}

// MarkHash returns 64 bits of the SHA-256 of a value. It is 0 for an empty value, which
// is none, and for no other. It never changes: logs hold it.
func MarkHash(value []byte) uint64 {
	if len(value) == 0 {
		return 0
	}
	sum := sha256.Sum256(value)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// markClockMs returns the clock by which marks expire without a log entry. It stands at 0
// from ClusterFormat2 on.
func (db *DB) markClockMs() int64 {
	if db.cluster.Format >= ClusterFormat2 {
		return 0
	}
	return db.live.expiryMs
}

func (db *DB) applyMarked(m *Marked, index uint64) Outcome {
	if !db.marks.preconditionsHold(m, db.markClockMs()) {
		return Outcome{Status: Moved, Index: index}
	}
	if !db.ingestDeltas(m.Deltas, index) {
		return Outcome{Status: TotalOverflow, Index: index}
	}
	db.applyReports(m.Reports)
	if s := m.Sender; s != nil && db.marks.get(s.Key).hash != MarkHash(s.Value) {
		db.setMark(s.Key, s.Value)
	}
	for i := range m.Marks {
		key := m.Marks[i].Key
		old := db.marks.get(key)
		db.setMark(key, m.Marks[i].Value)
		if m.Forget && old.hash != 0 {
			db.raiseWatermark(old)
		}
		if old.sender != 0 && db.marks.senders[old.sender] == 0 {
			db.setMark(metricstream.SenderKey(old.sender), nil)
		}
	}
	return Outcome{Status: Applied, Index: index}
}

// setMark replaces a mark in memory, and its row with the next flush.
func (db *DB) setMark(key MarkKey, value []byte) {
	h := db.current
	h.needsFlush = true
	h.markChanges++
	h.bytes += int64(len(value)) + deltaOverhead
	db.marks.set(key, value, db.live.clockMs)
	if len(value) == 0 {
		h.marks[key] = nil
		return
	}
	h.marks[key] = appendMark(make([]byte, 0, binary.MaxVarintLen64+len(value)), db.live.clockMs, value)
}

// dropExpiredMarks drops those that have expired.
func (db *DB) dropExpiredMarks() {
	clockMs := db.markClockMs()
	if clockMs == 0 {
		return
	}
	for m := range db.marks.all() {
		if m.expired(clockMs) {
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
		r.Fail("a mark of %d bytes", len(r.Rest))
	}
	return changedMs, r.Rest, r.Err
}

// writeMarks writes those that have changed since the last flush.
func (f *flusher) writeMarks() {
	keys := slices.SortedFunc(maps.Keys(f.frozen.marks), compareMarks)
	for i, key := range keys {
		f.yielder.yield(i, yieldDeltas)
		if row := f.frozen.marks[key]; row != nil {
			f.w.Put(rows.TableMarks, key[:], row)
		} else {
			f.w.Delete(rows.TableMarks, key[:])
		}
	}
	f.rowsWritten += len(keys)
	if len(keys) > 0 && f.newState.marks == 0 && f.w.Err == nil { // a program that knows no marks may read the file again
		f.w.Err = f.w.Tx.DeleteBucket([]byte(rows.TableMarks))
	}
}

func compareMarks(a, b MarkKey) int { return bytes.Compare(a[:], b[:]) }

// readMarks reads the marks of a file, of which there must be n.
func readMarks(tx *bbolt.Tx, n uint32) (*markIndex, error) {
	list := newMarks()
	if t := tx.Bucket([]byte(rows.TableMarks)); t != nil {
		if err := t.ForEach(func(key, value []byte) error {
			payload, err := rows.Unseal(rows.TableMarks, key, value)
			if err == nil && len(key) != len(MarkKey{}) {
				err = fmt.Errorf("a key of %d bytes", len(key))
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
		return nil, newDamagedError(rows.TableMarks, "all", fmt.Errorf("%d records, %d are right", list.len(), n))
	}
	return list, nil
}

// errMarkReplaced says that a flush has replaced the value that was looked for.
var errMarkReplaced = errors.New("moved")

// Marks returns the values under some keys as they are at one applied index, nil for
// none.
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

// CurrentMarks is Marks for a caller that is going to replace them. Before is the hash of each
// Value. The caller must not change the bytes of a Value.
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

// tryReadMarks takes the marks in the heads and the checksums of the others, and looks those up
// in the file. The checksums reveal a flush in between.
func (db *DB) tryReadMarks(keys []MarkKey) ([]Mark, error) {
	list, stored := make([]Mark, len(keys)), make([]storedMark, 0, len(keys))
	db.mu.RLock()
	err, file, index := db.checkUsable(), db.file, db.live.index
	for i, key := range keys {
		list[i].Key = key
		m := db.marks.get(key)
		if m.hash == 0 || m.expired(db.markClockMs()) {
			continue
		}
		row := db.current.marks[key]
		if row == nil && db.flushing != nil {
			row = db.flushing.marks[key]
		}
		if list[i].Before = m.hash; row == nil {
			stored = append(stored, storedMark{&list[i], m.checksum})
			continue
		}
		_, value, _ := parseMark(row) // it is as appendMark made it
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
	if db.onView != nil {
		db.onView()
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
		value, err := rows.Unseal(rows.TableMarks, m.Key[:], row)
		if err == nil {
			_, value, err = parseMark(value)
		}
		if err == nil && markChecksum(value) != m.checksum {
			err = errors.New("not the value that was written")
		}
		if err != nil {
			return newDamagedError(rows.TableMarks, "key "+rows.KeyText(m.Key[:]), err)
		}
		m.Value = bytes.Clone(value)
	}
	return nil
}
