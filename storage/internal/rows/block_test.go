package rows

import (
	"bytes"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"
	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/binread"
)

// Whatever is done to a table of blocks, in any order and over any number of
// transactions, it holds what a map would.
func TestBlocks_HoldWhatAMapWould(t *testing.T) {
	b, err := bbolt.Open(filepath.Join(t.TempDir(), "blocks.db"), 0o600, &bbolt.Options{NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	rapid.Check(t, func(t *rapid.T) {
		want := make(map[string]string)
		err := b.Update(func(tx *bbolt.Tx) error {
			if tx.Bucket([]byte(TableSeries)) == nil {
				return nil
			}
			return tx.DeleteBucket([]byte(TableSeries))
		})
		if err != nil {
			t.Fatal(err)
		}
		for range rapid.IntRange(1, 4).Draw(t, "transactions") {
			if err := b.Update(func(tx *bbolt.Tx) error { return changeBlocks(t, tx, want) }); err != nil {
				t.Fatal(err)
			}
			if err := b.View(func(tx *bbolt.Tx) error { return compareBlocks(t, tx, want) }); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func drawKey(t *rapid.T) []byte {
	return SeriesKey{rapid.Uint32Range(0, 2).Draw(t, "metric"), rapid.OneOf(rapid.Uint32Range(0, 40), rapid.Uint32Range(lastNode-3, lastNode)).Draw(t, "node")}.Append(nil)
}

func changeBlocks(t *rapid.T, tx *bbolt.Tx, want map[string]string) error {
	w := Writer{Tx: tx}
	for range rapid.IntRange(0, 40).Draw(t, "changes") {
		key := drawKey(t)
		switch rapid.IntRange(0, 9).Draw(t, "what") {
		case 0, 1, 2:
			w.Delete(TableSeries, key)
			delete(want, string(key))
		case 3: // a run, as flushes write them
			for k, _ := ParseSeriesKey(key); k.Node < 60; k.Node++ {
				value := bytes.Repeat([]byte{byte(k.Node)}, 100)
				w.PutSealed(TableSeries, k.Append(nil), value)
				want[string(k.Append(nil))] = string(value)
			}
		case 4:
			w.Table(TableSeries) // what is held goes into it
		default:
			value := bytes.Repeat([]byte{byte(rapid.IntRange(1, 255).Draw(t, "value"))}, rapid.IntRange(1, 700).Draw(t, "size"))
			w.PutSealed(TableSeries, key, value)
			want[string(key)] = string(value)
		}
		key = drawKey(t)
		if got, err := w.Value(TableSeries, key); err != nil || string(got) != want[string(key)] {
			t.Fatalf("value %x = %x, %v, want %x", key, got, err, want[string(key)])
		}
	}
	return w.Flush()
}

func compareBlocks(t *rapid.T, tx *bbolt.Tx, want map[string]string) error {
	table := tx.Bucket([]byte(TableSeries))
	if table == nil {
		return nil
	}
	got := make(map[string]string)
	var b Block
	before := ""
	err := table.ForEach(func(key, value []byte) error {
		if err := b.Parse(TableSeries, key, value); err != nil {
			return err
		}
		return b.Each(func(key, value []byte) error {
			if string(key) <= before {
				return ErrOrder
			}
			before = string(key)
			got[before] = string(value)
			return nil
		})
	})
	if err != nil || !maps.Equal(got, want) {
		return fmt.Errorf("the table holds %d records, want %d: %w", len(got), len(want), err)
	}
	keys := slices.Sorted(maps.Keys(want))
	c := NewCursor(TableSeries, table)
	for range 20 {
		key := drawKey(t)
		at, _ := slices.BinarySearch(keys, string(key))
		found, value := c.Seek(key)
		for range rapid.IntRange(0, 5).Draw(t, "steps") {
			if at < len(keys) {
				at++
				found, value = c.Next()
			}
		}
		if at == len(keys) && found != nil || at < len(keys) && (string(found) != keys[at] || string(value) != want[keys[at]]) {
			t.Fatalf("a cursor is at %x, want record %d of %d", found, at, len(keys))
		}
	}
	return c.Err
}

// Blocks that come in order are full, and others not much less.
func TestBlocks_AreFilled(t *testing.T) {
	b, err := bbolt.Open(filepath.Join(t.TempDir(), "blocks.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	value := make([]byte, 100)
	f := func(what string, from, step uint32, most int) {
		t.Helper()
		err := b.Update(func(tx *bbolt.Tx) error {
			w := Writer{Tx: tx}
			for n := from; n < 1000; n += step {
				w.PutSealed(TableSeries, SeriesKey{1, n}.Append(nil), value)
			}
			return w.Flush()
		})
		if err != nil {
			t.Fatal(err)
		}
		err = b.View(func(tx *bbolt.Tx) error {
			if n := tx.Bucket([]byte(TableSeries)).Stats().KeyN; n > most {
				t.Errorf("%s: %d blocks, want at most %d", what, n, most)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	f("every second of 1,000", 0, 2, 500/11+1)
	f("the others between them", 1, 2, 1000/8)
}

func FuzzBlock(f *testing.F) {
	key := SeriesKey{1, 9}.Append(nil)
	f.Add(key, appendBlock(nil, TableSeries, key, []nodeRecord{{1, []byte("a")}, {9, []byte("bc")}}))
	f.Add(key, []byte{0, 1, 2, 3, 4})
	f.Fuzz(func(t *testing.T, key, value []byte) {
		// With a right checksum, or nothing behind it is reached.
		for _, value := range [][]byte{value, resealed(key, value)} {
			var b Block
			if err := b.Parse(TableSeries, key, value); err != nil {
				continue
			}
			if again := appendBlock(nil, TableSeries, key, b.records); !bytes.Equal(again, value) {
				t.Errorf("%x is accepted under %x and encodes to %x", value, key, again)
			}
			for i := range b.records[1:] {
				if b.records[i].node >= b.records[i+1].node {
					t.Errorf("%x: records out of order", value)
				}
			}
		}
	})
}

// resealed puts the right checksum behind the front of a block.
func resealed(key, value []byte) []byte {
	r := binread.Reader{Rest: value}
	for range min(2*r.Uvarint("records"), 100) {
		r.Uvarint("gap or size")
	}
	if r.Err != nil || len(r.Rest) < sealSize {
		return nil
	}
	front := value[:len(value)-len(r.Rest)]
	return append(Seal(TableSeries, key, bytes.Clone(front)), r.Rest[sealSize:]...)
}
