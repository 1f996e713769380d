package marks

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

var sharingChange = change{value: []byte("x123456789y"), edges: []byte("123456789"), changedMs: 1000}

// checkpointWithEdges returns a checkpoint whose layout has one edge, with the given eight bytes.
func checkpointWithEdges(edge string, count byte) []byte {
	return append([]byte("\x21\x01\x01\x00\x1d\x01"+edge), count, 0)
}

func TestSharedEdges_RowIsPinned(t *testing.T) {
	if got, want := hex.EncodeToString(sharingChange.encode()), "8000"+"e3069283"+"01"+"d00f"+"7879"; got != want {
		t.Errorf("encode = %s, want %s", got, want)
	}
}

func TestSharedEdges_AreStoredOnceWhileInUse(t *testing.T) {
	r, tx, table, model := rand.New(rand.NewPCG(1, 2)), beginTx(t), NewTable(), make(map[Key][]byte)
	for step := range 300 {
		var changes Changes
		for range 3 {
			key := keyOf(1 + r.IntN(6))
			delete(model, key)
			if r.IntN(3) > 0 || key == keyOf(1) || len(model) == 0 {
				model[key] = checkpointWithEdges(fmt.Sprint("edges #", r.IntN(4)), byte(r.IntN(9)))
			}
			table.Edit(&changes, 1).Set(key, model[key], false)
		}
		changes.Write(rows.NewWriter(tx, nil), uint32(len(model)), func(int) {})
		if loaded, err := Load(tx, uint32(len(model)), damaged); err != nil {
			t.Fatal(err)
		} else if r.IntN(4) == 0 {
			table = loaded
		}
		lists, stored := make(map[string]bool), 0
		for key, want := range model {
			var got []byte
			_, version := table.Find(key, 1)
			if err := ReadValues(tx, []Read{{key, version, &got}}, damaged); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("step %d: ReadValues = %q, %v, want %q", step, got, err, want)
			}
			lists[string(findEdges(key, want))] = true
		}
		for _, row := range rows.All(tx.Bucket([]byte(rows.TableMarks))) {
			stored += bytes.Count(row, []byte("edges #"))
		}
		if stored != len(lists) {
			t.Fatalf("step %d: the file has %d lists, want %d", step, stored, len(lists))
		}
	}
}

func TestSharedEdges_RefuseCollisionsAndExcess(t *testing.T) {
	s := sharedEdges{edgesID(markChecksum([]byte("a"))): {[]byte("b"), 1}}
	if id := s.acquire([]byte("a"), new(Changes)); id != 0 {
		t.Errorf("acquire(list with the CRC of another) = %x, want 0", id)
	}
	for i := range maxSharedEdgeLists + 1 {
		s.acquire(fmt.Append(nil, i), new(Changes))
	}
	if len(s) != maxSharedEdgeLists {
		t.Errorf("%d lists are shared, want %d", len(s), maxSharedEdgeLists)
	}
}

func TestSharedEdges_LostListDamagesOnlyItsMarks(t *testing.T) {
	var changes Changes
	var record layout.Record
	record.Add("node", 0, []float64{1, 2})
	tx, editor, key := beginTx(t), NewTable().Edit(&changes, 1), layout.Key("m")
	editor.Set(key, record.Encode(), false)
	editor.Set(keyOf(1), checkpointWithEdges("edges #1", 0), false)
	w := rows.NewWriter(tx, nil)
	changes.Write(w, 2, func(int) {})
	w.Delete(rows.TableMarks, edgesID(markChecksum([]byte("edges #1"))).key())
	if _, err := Load(tx, 2, damaged); !errors.Is(err, rows.ErrMissing) {
		t.Errorf("Load = %v, want %v", err, rows.ErrMissing)
	}

	var remains Remains
	remains.Add(rows.TableMarks, rows.All(tx.Bucket([]byte(rows.TableMarks))))
	if len(changes.edges) != 2 || remains.Count != 1 || !bytes.HasSuffix(remains.Layouts[key], record.Encode()) {
		t.Errorf("the remains are %d marks and %x, want only the whole record", remains.Count, remains.Layouts)
	}
}

func FuzzMarkRow(f *testing.F) {
	f.Add(sharingChange.encode())
	f.Fuzz(func(t *testing.T, payload []byte) {
		parse := func(payload []byte) (change, error) {
			key := make([]byte, len(Key{}))
			return parseRow(rows.TableMarks, key, rows.AppendChecksum(rows.TableMarks, key, payload), func(edgesID) []byte { return sharingChange.edges })
		}
		if c, err := parse(bytes.Clone(payload)); err == nil {
			if again, err := parse(c.encode()); err != nil || !bytes.Equal(again.value, c.value) || again.changedMs != c.changedMs {
				t.Errorf("row %x is %+v, then %+v, %v", payload, c, again, err)
			}
		}
	})
}
