package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func marked(index uint64, clockMs int64, list ...Marked) *Entry {
	return &Entry{Index: index, Term: 1, ClockMs: clockMs, Kind: KindMarked, Marked: list}
}

// marksOf returns the values of the given keys.
func marksOf(t testing.TB, db *DB, keys ...MarkKey) [][]byte {
	t.Helper()
	values, err := db.Marks(ctx, keys)
	if err != nil {
		t.Fatalf("Marks: %v", err)
	}
	return values
}

func TestMarked_IsCompareAndSwap(t *testing.T) {
	db := newDB(t)
	a, b := MarkKey{1}, MarkKey{2}
	index := uint64(1)
	apply := func(want Status, list ...Mark) {
		t.Helper()
		index++
		m := Marked{Marks: list, Deltas: []Delta{newDelta("m", "a", 0, 1)}}
		if o := mustApply(t, db, marked(index, 2000, m))[0]; o.Status != want || o.Index != index {
			t.Errorf("Apply(%d) = %v at %d, want %v", index, o.Status, o.Index, want)
		}
	}
	one, two := []byte("one"), []byte("two")
	for range 3 { // from the head, from the file, and after a crash
		apply(Applied, Mark{a, 0, one}, Mark{b, 0, two})
		mustFlush(t, db)
		apply(Moved, Mark{a, 0, one})
		apply(Moved, Mark{a, MarkHash(one), two}, Mark{b, MarkHash(one), one})
		apply(Applied, Mark{a, MarkHash(one), two})
		if got := marksOf(t, db, a, MarkKey{3}, b); string(got[0]) != "two" || got[1] != nil || string(got[2]) != "two" {
			t.Errorf("Marks = %q, want two, none and two", got)
		}
		mustFlush(t, db)
		db = reopen(t, db)
		apply(Applied, Mark{a, MarkHash(two), nil}, Mark{b, MarkHash(two), nil})
	}
	if n := countOf(t, db); n != 9 {
		t.Errorf("%d values, want 9", n)
	}
	if n := db.MarkCount(); n != 0 {
		t.Errorf("%d marks, want 0", n)
	}
}

// A flush that commits while Marks reads the file does not change its result. The next call sees
// the new state.
func TestMarks_FlushBetweenItsSteps(t *testing.T) {
	db := newDB(t)
	a, b := MarkKey{1}, MarkKey{2}
	one, two := []byte("one"), []byte("two")
	mustApply(t, db, marked(2, 2000, Marked{Marks: []Mark{{a, 0, one}, {b, 0, one}}}))
	mustFlush(t, db)
	db.testHookOpenView = func() {
		db.testHookOpenView = nil
		mustApply(t, db, marked(3, 2000, Marked{Marks: []Mark{{a, MarkHash(one), two}, {b, MarkHash(one), nil}}}))
		mustFlush(t, db)
	}
	if got := marksOf(t, db, a, b); string(got[0]) != "two" || got[1] != nil {
		t.Errorf("Marks = %q, want two and none", got)
	}
}

func TestMarks_DamageIsReported(t *testing.T) {
	key := MarkKey{1}
	f := func(change func([]byte) []byte, words string) {
		t.Helper()
		db := newDB(t)
		mustApply(t, db, marked(2, 2000, Marked{Marks: []Mark{{key, 0, []byte("one")}, {MarkKey{2}, 0, []byte("two")}}}))
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
		edit(t, db.path, rows.TableMarks, key[:], change)
		_, opened := Open(db.path, manualFlush(t))
		_, verified := VerifyFile(db.path)
		for _, err := range []error{opened, verified} {
			var damaged *DamagedError
			if !errors.As(err, &damaged) || damaged.Table != rows.TableMarks || !strings.Contains(err.Error(), words) {
				t.Errorf("%v, want a DamagedError in marks with %q", err, words)
			}
		}
	}
	f(func(b []byte) []byte { b[3] ^= 1; return b }, "key 01000000000000000000000000000000: wrong checksum")
	f(func([]byte) []byte { return nil }, "1 records, want 2")
}

// A release without marks rejects a file that has some, and can read it again once they are
// deleted.
func TestMarks_DeletingAllRestoresTheOldFormat(t *testing.T) {
	db := newDB(t)
	key, value := MarkKey{1}, []byte("one")
	mustFlush(t, db)
	before := db.flushedState.append(nil)
	mustApply(t, db, marked(2, 1000, Marked{Marks: []Mark{{key, 0, value}}}))
	mustFlush(t, db)
	if state := db.flushedState.append(nil); string(state[len(state)-5:]) != "\x00\x00\x00\x00\x01" {
		t.Errorf("state = %x, want one mark at its end", state)
	}
	mustApply(t, db, marked(3, 1000, Marked{Marks: []Mark{{key, MarkHash(value), nil}}}))
	mustFlush(t, db)
	// compare everything except the index
	if after := db.flushedState.append(nil); string(after[1:]) != string(before[1:]) {
		t.Errorf("state = %x, want %x", after, before)
	}
	if err := db.file.View(func(tx *bbolt.Tx) error {
		if tx.Bucket([]byte(rows.TableMarks)) != nil {
			t.Error("the table is left")
		}
		return nil
	}); err != nil {
		t.Error(err)
	}
}

// checkpointOf returns a checkpoint in group 1 and family 1.
func checkpointOf(sender uint64, lastMs int64, ended bool) []byte {
	b := binary.AppendUvarint(binary.BigEndian.AppendUint64([]byte{0x41, 3}, sender), uint64(lastMs))
	b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(b, 1), 1)
	if ended {
		b[1], b = 7, binary.AppendUvarint(b, uint64(lastMs))
	}
	return append(b, "body"...)
}

func TestMarks_AreEvictedThroughTheLog(t *testing.T) {
	const now, hour = int64(10 * time.Hour / time.Millisecond), int64(time.Hour / time.Millisecond)
	db := newDB(t)
	mustApply(t, db, &Entry{Index: 2, Term: 1, ClockMs: now, Kind: KindFormat, Format: ClusterFormat2})
	index := uint64(2)
	apply := func(want Status, m Marked) {
		t.Helper()
		index++
		if o := mustApply(t, db, marked(index, now, m))[0]; o.Status != want {
			t.Fatalf("Apply(%d) = %v, want %v", index, o.Status, want)
		}
	}
	check := func(want string) {
		t.Helper()
		for range 2 { // check in memory, then after reloading the file
			_, group := db.StreamGroup(1, 1, 10)
			_, family := db.StreamFamily(1, 10)
			var ended []byte
			for _, s := range db.EndedStreams(now, 10) {
				ended = append(ended, s.Key[0])
			}
			got := fmt.Sprintf("streams %d live %d group %d family %d ended %v sender %q forgotten %dh", db.MarkCount(), db.LiveStreams(),
				group, family, ended, marksOf(t, db, metricstream.SenderKey(1))[0], db.ForgottenMs()/hour)
			if got != want {
				t.Errorf("state = %s, want %s", got, want)
			}
			mustFlush(t, db)
			db = reopen(t, db)
		}
	}
	values := [][]byte{checkpointOf(1, now-1, true), checkpointOf(1, now-2*hour, false), checkpointOf(1, now, false)}
	sender := &Mark{Key: metricstream.SenderKey(1), Value: []byte("s")}
	for i, v := range values {
		apply(Applied, Marked{Marks: []Mark{{MarkKey{byte(i)}, 0, v}}, Sender: sender, Family: 1, FamilySize: uint32(i)})
	}
	apply(Moved, Marked{Marks: []Mark{{MarkKey{9}, 0, values[0]}}, Family: 1, FamilySize: 2})
	apply(Moved, Marked{Marks: []Mark{{MarkKey{9}, 0, values[0]}}, Sender: &Mark{Key: sender.Key, Value: []byte("other")}})
	check(`streams 3 live 1 group 3 family 3 ended [1 0] sender "s" forgotten 0h`)

	remove := func(i byte) Mark { return Mark{MarkKey{i}, MarkHash(values[i]), nil} }
	apply(Applied, Marked{Marks: []Mark{remove(1)}, Forget: true})
	apply(Applied, Marked{Marks: []Mark{remove(0)}})
	check(`streams 1 live 1 group 1 family 1 ended [] sender "s" forgotten 8h`)

	// Without a log entry, no mark is evicted.
	index++
	mustApply(t, db, &Entry{Index: index, Term: 1, ClockMs: now + MarkMemory.Milliseconds(), Kind: KindAcceptClock})
	if list := db.ExpiredStreams(10); len(list) != 1 || marksOf(t, db, list[0].Key)[0] == nil {
		t.Fatalf("ExpiredStreams = %v, want one stream that still exists", list)
	}
	apply(Applied, Marked{Marks: []Mark{remove(2)}, Forget: true})
	check(`streams 0 live 0 group 0 family 0 ended [] sender "" forgotten 10h`)
}
