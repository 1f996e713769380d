package rows

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

const testWidth = window.TenSeconds

// newFile returns a file with the empty tables of one tier.
func newFile(t testing.TB) *bbolt.DB {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(t.TempDir(), "rows.db"), 0o600, &bbolt.Options{NoSync: true, PageSize: 16 << 10})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	update(t, db, func(w *Writer) { w.CreateTier(testWidth) })
	return db
}

func update(t testing.TB, db *bbolt.DB, fn func(*Writer)) {
	t.Helper()
	if err := db.Update(func(tx *bbolt.Tx) error {
		w := NewWriter(tx, func(table, key string, err error) error { return fmt.Errorf("%s, %s: %w", table, key, err) })
		w.UseDictionaries = tx.ID()%4 != 0 // blocks change between the encodings
		fn(w)
		return w.Flush()
	}); err != nil {
		t.Fatal(err)
	}
}

func view(t testing.TB, db *bbolt.DB, fn func(*Reader)) {
	t.Helper()
	if err := db.View(func(tx *bbolt.Tx) error { fn(&Reader{Tx: tx}); return nil }); err != nil {
		t.Fatal(err)
	}
}

// randomValue returns a value that is small or large, and compresses well or not at all.
func randomValue(r *rand.Rand) []byte {
	if r.IntN(3) > 0 {
		return randomExplicit(r)
	}
	value := make([]byte, 1+r.IntN([]int{20, 20, 60, 3000}[r.IntN(4)]))
	for i, spread := 0, []int{2, 256}[r.IntN(2)]; i < len(value); i++ {
		value[i] = byte(r.IntN(spread))
	}
	return value
}

func compareKeys(a, b Key) int { return bytes.Compare(a.Append(nil), b.Append(nil)) }

// compareTable checks the records of a table from a key on.
func compareTable(t *testing.T, table *Table, want map[Key][]byte, from Key) {
	t.Helper()
	keys := slices.DeleteFunc(slices.SortedFunc(maps.Keys(want), compareKeys), func(k Key) bool { return k.less(from) })
	for r, err := range table.Records(from, math.MaxInt64) {
		if err != nil || len(keys) == 0 || r.Key != keys[0] || !bytes.Equal(r.Value, want[r.Key]) {
			t.Fatalf("Records from %v yields %v, %v, want %v", from, r.Key, err, keys[:min(1, len(keys))])
		}
		keys = keys[1:]
	}
	if len(keys) > 0 {
		t.Fatalf("Records from %v ends before %v", from, keys[0])
	}
}

// changeTable makes one random change or lookup, of the table and of the map.
func changeTable(t *testing.T, r *rand.Rand, table *Table, want map[Key][]byte, k Key) {
	t.Helper()
	switch n := r.IntN(200); {
	case n == 0:
		to, before := k.Start+int64(r.IntN(30)), len(want)
		maps.DeleteFunc(want, func(o Key, _ []byte) bool { return o.Start >= k.Start && o.Start < to })
		dropped := 0
		for done := false; !done; {
			n, done = table.Drop(k.Start, to, 1+r.IntN(100))
			dropped += n
		}
		if dropped != before-len(want) {
			t.Fatalf("Drop(%d, %d) counts %d records, want %d", k.Start, to, dropped, before-len(want))
		}
	case n == 1:
		compareTable(t, table, want, k)
	case n < 100:
		for range 1 + r.IntN(4)*r.IntN(40) {
			want[k] = randomValue(r)
			table.Put(k, want[k])
			k.Node += uint32(r.IntN(3))
		}
	case n < 140:
		for range 1 + r.IntN(4)*r.IntN(100) {
			delete(want, k)
			table.Delete(k)
			k.Node++
		}
	default:
		if got, err := table.Get(k); err != nil || !bytes.Equal(got, want[k]) {
			t.Fatalf("Get(%v) = %d bytes, %v, want %d", k, len(got), err, len(want[k]))
		}
	}
}

func TestTable_AgreesWithMap(t *testing.T) {
	for seed := range uint64(testenv.Rounds(3, 6)) {
		r, db, want := rand.New(rand.NewPCG(seed, 1)), newFile(t), make(map[Key][]byte)
		starts := []int{1, 6, 400}[seed%3]
		randomKey := func() Key {
			return Key{int64(10*r.IntN(starts) - 20), []uint32{0, 1, 7, FirstTotal}[r.IntN(4)], uint32(r.IntN(150))}
		}
		for range 6 {
			update(t, db, func(w *Writer) {
				for range r.IntN(100 + starts) {
					changeTable(t, r, w.Nodes(testWidth), want, randomKey())
				}
			})
			view(t, db, func(in *Reader) {
				compareTable(t, in.Nodes(testWidth), want, firstKey)
				n := 0
				err := in.Nodes(testWidth).Check(func(Record) error { n++; return nil }, func(_ []byte, err error) error { return err })
				if err != nil || n != len(want) {
					t.Fatalf("seed %d: Check visits %d records, %v, want %d", seed, n, err, len(want))
				}
			})
		}
	}
}

// If any block is lost, a lookup of its records returns an error rather than "not found".
func TestTable_ReportsALostBlock(t *testing.T) {
	db, r := newFile(t), rand.New(rand.NewPCG(1, 1))
	want := make(map[Key][]byte)
	update(t, db, func(w *Writer) {
		for i := range uint32(180) {
			k := Key{int64(i / 60 * 30), i % 60 / 5, i % 5}
			want[k] = randomValue(r)
			w.Nodes(testWidth).Put(k, want[k])
		}
	})
	for lost := 0; ; lost++ {
		tx, err := db.Begin(true)
		if err != nil {
			t.Fatal(err)
		}
		cursor := tx.Bucket([]byte(NodeTable(testWidth))).Cursor()
		key, _ := cursor.First()
		for range lost {
			key, _ = cursor.Next()
		}
		if key == nil {
			if err := tx.Rollback(); err != nil || lost < 6 {
				t.Fatalf("%d blocks, %v, want several for each start", lost, err)
			}
			return
		}
		if err := cursor.Delete(); err != nil {
			t.Fatal(err)
		}
		table := (&Reader{Tx: tx}).Nodes(testWidth)
		for k, value := range want {
			if got, err := table.Get(k); !errors.Is(err, errBlockMissing) && !bytes.Equal(got, value) {
				t.Errorf("without block %d: Get(%v) = %x, %v, want the value or an error", lost, k, got, err)
			}
		}
		var scanned error
		for _, scanned = range table.Records(firstKey, math.MaxInt64) {
		}
		checked := table.Check(func(Record) error { return nil }, func(_ []byte, err error) error { return err })
		if err := tx.Rollback(); err != nil || scanned == nil || checked == nil {
			t.Errorf("without block %d: Records ends with %v and Check with %v, want errors (%v)", lost, scanned, checked, err)
		}
	}
}

func TestTable_FillsBlocksAndPages(t *testing.T) {
	for _, size := range []int{12, 259} {
		db, r := newFile(t), rand.NewChaCha8([32]byte{})
		const records = 20_000
		update(t, db, func(w *Writer) {
			value := make([]byte, size)
			for i := range uint32(records) {
				_, _ = r.Read(value) // it never fails
				w.Nodes(testWidth).Put(Key{int64(i / 5000 * 10), i % 5000 / 10, i % 10}, value)
			}
		})
		view(t, db, func(in *Reader) {
			got := in.Tx.Bucket([]byte(NodeTable(testWidth))).Stats().LeafAlloc
			if limit := records * (size + recordOverheadBytes) * 8 / 7; got > limit {
				t.Errorf("%d records of %d bytes take %d bytes of pages, want at most %d", records, size, got, limit)
			}
		})
	}
}

func FuzzBlock(f *testing.F) {
	records := []recordLocation{{2, 0, 3}, {3, 3, 1}, {1<<32 | 1, 4, 200}}
	for _, maxRecordBytes := range []int{0, maxCompressibleRecordBytes} {
		fr := encodedBlock{key: lastKey, previousBlockKey: firstKey, recordCount: len(records)}
		fr.body, fr.isCompressed = new(blockBodyEncoder).encode(records, make([]byte, 204), maxRecordBytes)
		b := fr.append(nil, "", lastKey.Append(nil))
		f.Add(b[:len(b)-checksumSize])
	}
	compressed := dictionaryBlock(true, pinnedRows()...)
	seed := compressed.append(nil, "", lastKey.Append(nil))
	f.Add(seed[:len(seed)-checksumSize])
	f.Fuzz(func(t *testing.T, payload []byte) {
		key := lastKey.Append(nil)
		fr, err := parseEncodedBlock("", key, AppendChecksum("", key, slices.Clone(payload)))
		if err != nil {
			return
		}
		b, err := fr.decodeAndExpand()
		if err != nil {
			return
		}
		fr.body, fr.isCompressed = new(blockBodyEncoder).encode(b.records, b.data, maxCompressibleRecordBytes)
		if again, err := fr.decodeAndExpand(); err != nil || !slices.Equal(again.records, b.records) || !bytes.Equal(again.data, b.data) {
			t.Errorf("%x is accepted, and its records do not survive encoding: %v", payload, err)
		}
	})
}

// A corrupt block does not identify its predecessor, and earlier drops may have emptied the pages
// between them.
func TestTable_DropsADamagedBlockAfterEmptyPages(t *testing.T) {
	const damaged = 40
	db, table := newFile(t), NodeTable(testWidth)
	value := make([]byte, 20<<10) // only a few values fit in a page
	update(t, db, func(w *Writer) {
		for start := range int64(damaged + 2) {
			w.Nodes(testWidth).Put(Key{Start: start}, value)
		}
	})
	for last := int64(damaged - 4); last <= damaged; last++ { // one of these blocks is the first of a page
		tx, err := db.Begin(true)
		if err != nil {
			t.Fatal(err)
		}
		w := NewWriter(tx, func(_, _ string, err error) error { return err })
		nodes := w.Nodes(testWidth)
		nodes.Drop(1, last, math.MaxInt)
		w.PutSealed(table, keyFromID(last, math.MaxUint64).Append(nil), []byte("damaged"))
		nodes.Drop(last, last+1, math.MaxInt)
		for _, start := range []int64{last + 1, 0} {
			if got, err := nodes.Get(Key{Start: start}); err != nil || len(got) != len(value) {
				t.Errorf("after dropping [1, %d]: Get(%d) = %d bytes, %v, want %d", last, start, len(got), err, len(value))
			}
		}
		checked := nodes.Check(func(Record) error { return nil }, func(_ []byte, err error) error { return err })
		if err := errors.Join(w.Err, checked, tx.Rollback()); err != nil {
			t.Errorf("after dropping [1, %d]: %v", last, err)
		}
	}
}

func TestTable_EmptiesABlockBeforeADamagedOne(t *testing.T) {
	db := newFile(t)
	update(t, db, func(w *Writer) {
		w.Nodes(testWidth).Put(Key{Start: 0}, []byte{1})
		w.Nodes(testWidth).Put(Key{Start: 10}, []byte{2})
	})
	update(t, db, func(w *Writer) {
		w.PutSealed(NodeTable(testWidth), keyFromID(10, math.MaxUint64).Append(nil), []byte("damaged"))
		w.Nodes(testWidth).Delete(Key{Start: 0})
	})
	view(t, db, func(in *Reader) {
		if got, err := in.Nodes(testWidth).Get(Key{Start: 0}); got != nil || err != nil {
			t.Errorf("Get of the deleted record = %x, %v, want none", got, err)
		}
		if got, err := in.Nodes(testWidth).Get(Key{Start: 10}); err == nil {
			t.Errorf("Get of the corrupt record = %x, want an error", got)
		}
	})
}

// A delete goes through all buckets of one metric before those of the next.
func TestTable_CachesTheBlocksOfAStandardTier(t *testing.T) {
	var buckets int64
	for _, tier := range window.StandardTiers() {
		buckets = max(buckets, tier.KeepNode/int64(tier.Width))
	}
	update(t, newFile(t), func(w *Writer) {
		table := w.Nodes(testWidth)
		for start := range buckets {
			table.Put(Key{Start: start}, []byte{1})
		}
		if got := int64(len(table.cachedBlocks)); got != buckets {
			t.Errorf("%d blocks are open, want all %d", got, buckets)
		}
		want := make(map[Key][]byte)
		for start := range int64(3 * maxCachedBlocks / 2) {
			want[Key{Start: start}] = []byte{2}
			table.Put(Key{Start: start}, []byte{2})
		}
		if len(table.cachedBlocks) > maxCachedBlocks {
			t.Errorf("%d blocks are open, want at most %d", len(table.cachedBlocks), maxCachedBlocks)
		}
		compareTable(t, table, want, firstKey)
	})
}
