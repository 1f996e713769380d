package record

import (
	"bytes"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func entry(metric, node string, start int64, values ...int64) Entry {
	var s sketch.Sketch
	for _, v := range values {
		s.AddInt(v)
	}
	data, _ := s.MarshalBinary() // MarshalBinary never fails
	return Entry{Metric: metric, Node: node, Start: start, Sketch: data, Count: s.Count(), Precision: s.Precision()}
}

func samples() []Record {
	wide := entry("m", "n", 600, 7)
	wide.Width = 600
	return []Record{
		&Delta{ID: 1, Created: 1_790_000_000, Entry: entry("m", "n", 10, 7)},
		&Delta{ID: 1 << 60, Created: -5, Entry: entry(`latency_us{route="/cart"}`, "rack-1/node ü", -620, 1, 2, 3, 1<<62, -9)},
		&Batch{Producer: [16]byte{1, 2, 3}, Seq: 1, SeenMs: 1_790_000_000_123, ClusterID: "c1", Created: 9},
		&Batch{Producer: [16]byte{15: 9}, Seq: 1 << 40, SeenMs: -1, Void: true,
			Entries: []Entry{entry("m", "n", 10, 7), entry("m", "o", 20, 8, 9)}},
		&Delta{ID: 2, Created: 9, Entry: wide},
		&Batch{Producer: [16]byte{4}, Seq: 2, Entries: []Entry{entry("m", "n", 10, 7), wide}},
	}
}

func TestDecode_RoundTrip(t *testing.T) {
	for _, r := range samples() {
		got, err := Decode(r.Key(), r.AppendValue(nil))
		if err != nil || !reflect.DeepEqual(got, r) {
			t.Errorf("Decode = %+v, %v, want %+v", got, err, r)
		}
	}
}

func TestRecord_LayoutIsPinned(t *testing.T) {
	f := func(r Record, key, value string) {
		t.Helper()
		if got := hex.EncodeToString(r.Key()); got != key {
			t.Errorf("Key() = %s, want %s", got, key)
		}
		if got := hex.EncodeToString(r.AppendValue(nil)); got != value {
			t.Errorf("AppendValue() = %s, want %s", got, value)
		}
	}
	f(samples()[0], "640000000000000001", "0180ee89ab0d14016d016e090100010e006d19f92c1b4172c4")
	f(samples()[2], "62010203000000000000000000000000000000000000000001", "010012f6b183c59868026331005d915116")
	f(samples()[4], "640000000000000002", "0212b009016d016e090100010e006d19f92cd804dc4e43b3")
	f(samples()[5], "62040000000000000000000000000000000000000000000002", "02000000000214016d016e090100010e006d19f92c00b009016d016e090100010e006d19f92cd804f26a8a83")
	f(samples()[3], "62000000000000000000000000000000090000010000000000", "01010001000214016d016e090100010e006d19f92c28016d016f0901000210011639a2ff6a31fe62")
}

func TestDecode_RejectsEveryFlippedBit(t *testing.T) {
	for _, r := range samples() {
		key, value := r.Key(), r.AppendValue(nil)
		refused := func(name string, at int) {
			t.Helper()
			if got, err := Decode(key, value); !errors.Is(err, ErrDamaged) {
				t.Errorf("%s %d of %T: Decode = %+v, %v, want ErrDamaged", name, at, r, got, err)
			}
		}
		for i := range 8 * len(value) {
			value[i/8] ^= 1 << (i % 8)
			refused("bit of the value", i)
			value[i/8] ^= 1 << (i % 8)
		}
		for i := range 8 * len(key) {
			key[i/8] ^= 1 << (i % 8)
			refused("bit of the key", i)
			key[i/8] ^= 1 << (i % 8)
		}
		whole := value
		for n := range whole {
			value = whole[:n]
			refused("first bytes", n)
		}
	}
}

// These records have a valid checksum but invalid content.
func TestDecode_ValidatesContent(t *testing.T) {
	f := func(name string, r Record) {
		t.Helper()
		if _, err := Decode(r.Key(), r.AppendValue(nil)); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v, want ErrDamaged", name, err)
		}
	}
	good := entry("m", "n", 10, 7)
	with := func(change func(*Entry)) *Delta {
		e := good
		change(&e)
		return &Delta{ID: 1, Entry: e}
	}
	f("metric", with(func(e *Entry) { e.Metric = "no good" }))
	f("metric not canonical", with(func(e *Entry) { e.Metric = `m{b="1",a="2"}` }))
	f("node", with(func(e *Entry) { e.Node = "" }))
	f("start", with(func(e *Entry) { e.Start = 1 << 60 }))
	f("no sketch", with(func(e *Entry) { e.Sketch = nil }))
	f("empty sketch", with(func(e *Entry) { *e = entry("m", "n", 10) }))
	f("cut sketch", with(func(e *Entry) { e.Sketch = e.Sketch[:len(e.Sketch)-1] }))
	f("number 0", &Batch{Seq: 0})
	f("too many entries", &Batch{Seq: 1, Entries: make([]Entry, MaxEntries+1)})
	for _, r := range samples() {
		v := r.AppendValue(nil)
		v = append(v[:len(v)-4], 0)
		if _, err := Decode(r.Key(), appendChecksum(v, 0, r.Key())); !errors.Is(err, ErrDamaged) {
			t.Errorf("a byte more: %v, want ErrDamaged", err)
		}
	}
}

func TestNewStore_FailsWithoutRegisteredStore(t *testing.T) {
	if _, err := NewStore(t.TempDir()); !errors.Is(err, ErrNoStore) {
		t.Errorf("NewStore without an implementation = %v, want ErrNoStore", err)
	}
}

// A sketch with a valid header and unreadable bins must not take the rest of its batch with it.
func TestDecode_KeepsUnreadableBins(t *testing.T) {
	unreadable := entry("m", "n", 10, 1, 10, 100)
	body := append(unreadable.Sketch[:len(unreadable.Sketch)-crc32.Size], 0)
	unreadable.Sketch = appendChecksum(body, 0, nil)
	if _, err := sketch.Check(unreadable.Sketch); err == nil {
		t.Fatalf("Check(%x) succeeds, want an error", unreadable.Sketch)
	}

	want := &Batch{Seq: 1, Entries: []Entry{unreadable, entry("m", "o", 10, 7)}}
	if got, err := Decode(want.Key(), want.AppendValue(nil)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Decode = %+v, %v, want %+v", got, err, want)
	}
}

// FuzzDecode looks for input that panics, allocates without bound, or does not re-encode to the
// same bytes. It appends a valid checksum, since almost no input would pass that check otherwise.
func FuzzDecode(f *testing.F) {
	for _, r := range append(samples(), &Mark{Batch: Batch{Seq: 1}, Precision: 7, BaseWidth: 10}) {
		v := r.AppendValue(nil)
		f.Add(r.Key(), v[:len(v)-4])
	}
	rng := rand.New(rand.NewPCG(1, 1))
	noise := make([]byte, 64)
	for i := range noise {
		noise[i] = byte(rng.Uint32())
	}
	f.Add(samples()[0].Key(), noise)
	f.Fuzz(func(t *testing.T, key, body []byte) {
		value := appendChecksum(bytes.Clone(body), 0, key)
		r, err := Decode(key, value)
		if err != nil {
			if !errors.Is(err, ErrDamaged) {
				t.Fatalf("Decode = %v, want it to wrap ErrDamaged", err)
			}
			return
		}
		if again := r.AppendValue(nil); !bytes.Equal(again, value) || !bytes.Equal(r.Key(), key) {
			t.Fatalf("decoded %x:%x, encodes to %x:%x", key, value, r.Key(), again)
		}
		if _, err := Decode(key, body); err == nil {
			t.Fatal("decoded without a checksum")
		}
	})
}

func TestMark_Layout(t *testing.T) {
	m := &Mark{
		Batch:      Batch{Producer: [16]byte{0xaa, 15: 0xbb}, Seq: 3, SeenMs: 2, ClusterID: "c", Created: 1, Void: true},
		FirstDelta: 300, DeltaCount: 4, ShiftSeconds: -10, Precision: 7, BaseWidth: 10,
	}
	const want = "01" + "ac02" + "04" + "13" + "07" + "0a" + "10aa0000000000000000000000000000bb" + "03" + "01" + "02" + "04" + "0163" + "00" + "8a9ed60f"
	value := m.AppendValue(nil)
	if got := hex.EncodeToString(value); got != want {
		t.Errorf("AppendValue = %s, want %s", got, want)
	}
	if got, err := Decode(m.Key(), value); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("Decode = %+v, %v, want %+v", got, err, m)
	}

	for _, damage := range []func(*Mark){
		func(m *Mark) { m.Precision = 9 },
		func(m *Mark) { m.BaseWidth = 0 },
		func(m *Mark) { m.DeltaCount = MaxEntries + 1 },
		func(m *Mark) { m.Batch.Seq = 0 },
	} {
		bad := *m
		damage(&bad)
		if _, err := Decode(bad.Key(), bad.AppendValue(nil)); !errors.Is(err, ErrDamaged) {
			t.Errorf("Decode of %+v = %v, want ErrDamaged", bad, err)
		}
	}
}
