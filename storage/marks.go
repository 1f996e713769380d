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
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

const (
	// MaxMarkBytes bounds the value of a mark. It is checked before the log.
	MaxMarkBytes = 64 << 10

	// MarkMemory is how long a mark is remembered that does not change, by the clock
	// that expiry goes by. More keeps those of senders that are gone for longer.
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

	// Reports take effect after Deltas. They need ClusterFormat2.
	Reports []SeriesReport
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

// mark is what stays in memory of a mark once its value is in the file: 54 to 65 bytes with
// its key (BenchmarkMarked). How many there may be is for the leader to limit, before the
// log.
type mark struct {
	hash      uint64
	changedMs int64 // log clock
}

// marks are all there are. Values are in the heads and the file only.
type marks map[MarkKey]mark

// hash returns that of a mark at a log clock, 0 if there is none. That a mark is
// forgotten is a function of the clock alone: dropMarks only gives memory back.
func (m marks) hash(key MarkKey, clockMs int64) uint64 {
	if k := m[key]; !k.forgotten(clockMs) {
		return k.hash
	}
	return 0
}

func (m mark) forgotten(clockMs int64) bool { return m.changedMs <= clockMs-MarkMemory.Milliseconds() }

func (db *DB) applyMarked(m *Marked, index uint64) Outcome {
	for i := range m.Marks {
		if db.marks.hash(m.Marks[i].Key, db.live.expiryMs) != m.Marks[i].Before {
			return Outcome{Status: Moved, Index: index}
		}
	}
	if !db.count(m.Deltas, index) {
		return Outcome{Status: TotalOverflow, Index: index}
	}
	db.applyReports(m.Reports)
	for i := range m.Marks {
		db.setMark(m.Marks[i].Key, m.Marks[i].Value)
	}
	return Outcome{Status: Applied, Index: index}
}

// setMark replaces a mark in memory, and its row with the next flush.
func (db *DB) setMark(key MarkKey, value []byte) {
	h := db.current
	h.important = true
	h.bytes += int64(len(value)) + deltaOverhead
	if len(value) == 0 {
		delete(db.marks, key)
		h.marks[key] = nil
		return
	}
	db.marks[key] = mark{MarkHash(value), db.live.clockMs}
	h.marks[key] = appendMark(make([]byte, 0, binary.MaxVarintLen64+len(value)), db.live.clockMs, value)
}

// dropMarks drops those that are forgotten.
func (db *DB) dropMarks() {
	for key, m := range db.marks {
		if m.forgotten(db.live.expiryMs) {
			db.setMark(key, nil)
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
	keys := slices.SortedFunc(maps.Keys(f.h.marks), compareMarks)
	for i, key := range keys {
		f.yielder.yield(i, yieldDeltas)
		if row := f.h.marks[key]; row != nil {
			f.w.Put(rows.TableMarks, key[:], row)
		} else {
			f.w.Delete(rows.TableMarks, key[:])
		}
	}
	f.rows += len(keys)
	if len(keys) > 0 && f.end.marks == 0 && f.w.Err == nil { // a program that knows no marks may read the file again
		f.w.Err = f.w.Tx.DeleteBucket([]byte(rows.TableMarks))
	}
}

func compareMarks(a, b MarkKey) int { return bytes.Compare(a[:], b[:]) }

// readMarks reads the marks of a file, of which there must be n.
func readMarks(tx *bbolt.Tx, n uint32) (marks, error) {
	list := make(marks)
	if t := tx.Bucket([]byte(rows.TableMarks)); t != nil {
		if err := t.ForEach(func(key, value []byte) error {
			payload, err := rows.Unseal(rows.TableMarks, key, value)
			if err == nil && len(key) != len(MarkKey{}) {
				err = fmt.Errorf("a key of %d bytes", len(key))
			}
			var m mark
			if err == nil {
				m.changedMs, payload, err = parseMark(payload)
			}
			if err != nil {
				return damagedAt(rows.TableMarks, "key "+rows.KeyText(key), err)
			}
			m.hash = MarkHash(payload)
			list[MarkKey(key)] = m
			return nil
		}); err != nil {
			return nil, err
		}
	}
	if len(list) != int(n) {
		return nil, damagedAt(rows.TableMarks, "all", fmt.Errorf("%d records, %d are right", len(list), n))
	}
	return list, nil
}

// errMoved says that a flush has replaced the value that was looked for.
var errMoved = errors.New("moved")

// Marks returns the values under some keys as they are at one applied index, nil for
// none.
func (db *DB) Marks(ctx context.Context, keys [][16]byte) ([][]byte, error) {
	for {
		values, err := db.tryMarks(keys)
		if !errors.Is(err, errMoved) {
			return values, err
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
}

// tryMarks takes what the heads hold, with the hashes of the others, and looks these up
// in the file. A flush may come between: the hashes tell.
func (db *DB) tryMarks(keys []MarkKey) ([][]byte, error) {
	values, stored := make([][]byte, len(keys)), make(map[int]uint64)
	db.mu.RLock()
	err, gen, index := db.usable(), db.gen, db.live.index
	for i, key := range keys {
		hash := db.marks.hash(key, db.live.expiryMs)
		if hash == 0 {
			continue
		}
		row := db.current.marks[key]
		if row == nil && db.flushing != nil {
			row = db.flushing.marks[key]
		}
		if row == nil {
			stored[i] = hash
			continue
		}
		_, value, _ := parseMark(row) // it is as appendMark made it
		values[i] = bytes.Clone(value)
	}
	if err == nil && !gen.Acquire() {
		err = ErrClosed
	}
	db.mu.RUnlock()
	if err != nil {
		return nil, err
	}
	defer gen.Release()
	if db.onView != nil {
		db.onView()
	}
	if len(stored) == 0 {
		return values, nil
	}
	return values, fileops.Guard(func() error {
		return gen.View(func(tx *bbolt.Tx) error {
			for i, hash := range stored {
				payload, err := get(tx, rows.TableMarks, keys[i][:])
				var value []byte
				if err == nil {
					_, value, err = parseMark(payload)
				}
				if err == nil && MarkHash(value) == hash {
					values[i] = bytes.Clone(value)
					continue
				}
				if s, err := readState(tx); err != nil || s.index > index {
					return cmp.Or(err, errMoved)
				}
				return damagedAt(rows.TableMarks, "key "+rows.KeyText(keys[i][:]), cmp.Or(err, errors.New("not the value that was written")))
			}
			return nil
		})
	})
}

// MarkCount returns how many marks there are. Those that are forgotten leave it up to
// an hour late, as producers do.
func (db *DB) MarkCount() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return len(db.marks)
}

// MarkKeys returns the keys of all marks, in no order.
func (db *DB) MarkKeys() []MarkKey {
	db.mu.RLock()
	defer db.mu.RUnlock()
	keys := make([]MarkKey, 0, len(db.marks))
	for _, m := range db.marks.list(db.live.expiryMs) {
		keys = append(keys, m.key)
	}
	return keys
}

// MarksKnownFrom returns the log clock, in unix milliseconds, after which no mark was set that
// is forgotten by now.
func (db *DB) MarksKnownFrom() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.live.horizonMs() + (SeenHorizon - MarkMemory).Milliseconds()
}

// markRecord is a mark as hashes of the content have it.
type markRecord struct {
	key MarkKey
	mark
}

// list returns those that are not forgotten at a log clock, in no order.
func (m marks) list(clockMs int64) []markRecord {
	list := make([]markRecord, 0, len(m))
	for key, k := range m {
		if !k.forgotten(clockMs) {
			list = append(list, markRecord{key, k})
		}
	}
	return list
}
