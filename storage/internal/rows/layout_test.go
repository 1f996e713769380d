package rows

import (
	"bytes"
	"encoding/hex"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window"
)

// These bytes exist in released files, and must not change without a new format version.
func TestRows_ArePinned(t *testing.T) {
	f := func(name string, got []byte, want string) {
		t.Helper()
		if hex.EncodeToString(got) != want {
			t.Errorf("%s = %x, want %s", name, got, want)
		}
	}
	f("node key", Key{1763892000, 3, 258}.Append(nil), "80000000"+"6922db20"+"00000003"+"00000102")
	f("node key before 1970", Key{-10, 0, 0}.Append(nil), "7ffffffffffffff6"+"00000000"+"00000000")
	f("series key", SeriesKey{3, 258}.key().Append(nil), "8000000000000003"+"00000000"+"00000102")
	f("number key", NumberKey(nil, 258), "00000102")

	f("set of one", AppendNodeSet(nil, []uint32{300}), "00ac02")
	f("list", AppendNodeSet(nil, []uint32{1, 2, 300}), "000100a902")
	f("bitmap", AppendNodeSet(nil, []uint32{5, 6, 7, 9, 12, 13}), "01059701")

	count := Counters{Count: 300, Buckets: 2, First: -10, Last: 10}
	f("counters", count.Append(nil), "ac02"+"02"+"13"+"14")
	m := MetricRow{Name: "m", Nodes: 2, Counters: count}
	f("metric", m.Append(nil), "016d"+"02"+"ac02021314")
	m.Ends = []Ends{{true, -10, 10}, {}}
	f("metric with tiers", m.Append(nil), "016d"+"02"+"ac02021314"+"02"+"01"+"13"+"14"+"00")
	m.LowResolutionSpans = []LowResolutionSpan{{window.Span{From: -600, To: 600}, 1}}
	f("metric with a low-resolution span", m.Append(nil), "016d"+"02"+"ac02021314"+"02"+"01"+"13"+"14"+"00"+"01"+"01"+"af09"+"b009")
	g := TotalSet{Name: "m", ByNode: true}
	f("grouping", g.Append(nil), "016d"+"00"+"01")
	g = TotalSet{Name: "m", Label: "a", Retired: true, Unbuilt: window.Span{From: -600, To: 600}}
	f("unbuilt grouping", g.Append(nil), "016d"+"0161"+"02"+"af09"+"b009")
	g = TotalSet{Name: "m", Label: "a b", AcrossTargets: true}
	f("grouping across targets", g.Append(nil), "016d"+"03612062"+"04")
	total := TotalRow{TotalSet: 300, Value: "x", Ends: m.Ends}
	f("total", total.Append(nil), "ac02"+"0178"+"02"+"01"+"13"+"14"+"00")
	f("seal", AppendChecksum("meta", []byte("k"), []byte("v")), "76"+"aba44706")

	block := encodedBlock{key: Key{10, 4, 1}, previousBlockKey: Key{0, math.MaxUint32, math.MaxUint32}, recordCount: 4}
	block.body, _ = new(blockBodyEncoder).encode([]recordLocation{{3<<32 | 2, 0, 3}, {3<<32 | 3, 3, 1}, {3<<32 | 300, 4, 1}, {4<<32 | 1, 5, 1}}, []byte{1, 2, 3, 4, 5, 6}, 0)
	f("block", block.append(nil, "nodes/10s", block.key.Append(nil)),
		"08"+"0a"+"00"+"04"+"010000a802"+"e306"+"01"+"01"+"01"+"010203"+"04"+"05"+"06"+"b09f7156")

	row := FleetRow{Set: AppendNodeSet(nil, []uint32{300}), Sketch: []byte{1, 2, 3}}
	f("fleet row", row.Append(nil), "03"+"00ac02"+"010203")
	update(t, newFile(t), func(w *Writer) {
		w.Fleet(testWidth).setPackingProgress(PackingProgress{Start: -600, Metric: 300})
		packed, err := w.Get(TableMeta, []byte("fleet/10s"))
		if err != nil {
			t.Fatal(err)
		}
		f("packed", packed, "af09"+"ac02")
	})
}

func TestKeys_ByteOrderMatchesLogicalOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		times := rapid.Int64Range(window.MinTime, window.MaxTime)
		a := Key{times.Draw(t, "a"), rapid.Uint32().Draw(t, "metric a"), rapid.Uint32().Draw(t, "node a")}
		b := Key{times.Draw(t, "b"), rapid.Uint32().Draw(t, "metric b"), rapid.Uint32().Draw(t, "node b")}
		want := slices.Compare([]int64{a.Start, int64(a.Metric), int64(a.Node)}, []int64{b.Start, int64(b.Metric), int64(b.Node)})
		if got := slices.Compare(a.Append(nil), b.Append(nil)); got != want {
			t.Fatalf("%v against %v sorts %d, want %d", a, b, got, want)
		}
		if a.less(b) != (want < 0) {
			t.Fatalf("%v.less(%v) = %v", a, b, a.less(b))
		}
		if k, err := ParseKey(a.Append(nil)); err != nil || k != a {
			t.Fatalf("parse of %v = %v, %v", a, k, err)
		}
	})
}

func FuzzRows(f *testing.F) {
	key := Key{1, 0, 2}.Append(nil)
	f.Add(key, FleetRow{AppendNodeSet(nil, []uint32{1, 2}), []byte("a sketch")}.Append(nil))
	f.Add(key, (&Counters{1, 1, 0, 0}).Append(nil))
	f.Add(key, (&TotalSet{Name: "m", Label: "a", Unbuilt: window.Span{From: -600, To: 600}}).Append(nil))
	f.Add(key, (&TotalRow{TotalSet: 1, Value: "x", Ends: []Ends{{true, -10, 10}, {}}}).Append(nil))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		if g, err := ParseTotalSet(value); err == nil && string(g.Append(nil)) != string(value) {
			t.Errorf("grouping %x is accepted as %v", value, g)
		}
		if total, err := ParseTotalRow(value); err == nil && string(total.Append(nil)) != string(value) {
			t.Errorf("total %x is accepted as %v", value, total)
		}
		if k, err := ParseKey(key); err == nil && string(k.Append(nil)) != string(key) {
			t.Errorf("node key %x is accepted as %v", key, k)
		}
		if row, err := ParseFleetRow(value); err == nil && (len(row.Sketch) == 0 || !bytes.HasSuffix(value, slices.Concat(row.Set, row.Sketch))) {
			t.Errorf("fleet row %x is accepted as %v", value, row)
		}
		k, _ := ParseKey(key)
		if s, err := (Series{nodeCount: 10}).Parse(Record{k, value}); err == nil && (s.key() != k || !bytes.Equal(s.Append(nil), value)) {
			t.Errorf("series %x: %x is accepted as %v", key, value, s)
		}
	})
}
