package rows

import (
	"encoding/hex"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window"
)

// The bytes below are in files: they may not change without another version of the
// format.
func TestRows_ArePinned(t *testing.T) {
	f := func(name string, got []byte, want string) {
		t.Helper()
		if hex.EncodeToString(got) != want {
			t.Errorf("%s = %x, want %s", name, got, want)
		}
	}
	f("node key", NodeKey{1763892000, 3, 258}.Append(nil), "80000000"+"6922db20"+"00000003"+"00000102")
	f("node key before 1970", NodeKey{-10, 0, 0}.Append(nil), "7ffffffffffffff6"+"00000000"+"00000000")
	f("fleet key", FleetKey{3, 1763892000}.Append(nil), "00000003"+"800000006922db20")
	f("series key", SeriesKey{3, 258}.Append(nil), "00000003"+"00000102")
	f("number key", NumberKey(nil, 258), "00000102")

	f("set of one", AppendNodeSet(nil, []uint32{300}), "00ac02")
	f("list", AppendNodeSet(nil, []uint32{1, 2, 300}), "000100a902")
	f("bitmap", AppendNodeSet(nil, []uint32{5, 6, 7, 9, 12, 13}), "01059701")

	count := Counters{Count: 300, Buckets: 2, First: -10, Last: 10}
	f("counters", count.Append(nil), "ac02"+"02"+"13"+"14")
	m := MetricRow{Name: "m", Nodes: 2, Counters: count}
	f("metric", m.Append(nil), "016d"+"02"+"ac02021314")
	m.Chains = []Chain{{true, -10, 10}, {}}
	f("metric with tiers", m.Append(nil), "016d"+"02"+"ac02021314"+"02"+"01"+"13"+"14"+"00")
	m.Coarsened = []Coarsened{{window.Span{From: -600, To: 600}, 1}}
	f("metric with a coarsened span", m.Append(nil), "016d"+"02"+"ac02021314"+"02"+"01"+"13"+"14"+"00"+"01"+"01"+"af09"+"b009")
	g := Grouping{Name: "m", ByNode: true}
	f("grouping", g.Append(nil), "016d"+"00"+"01")
	g = Grouping{Name: "m", Label: "a", Retired: true, Unbuilt: window.Span{From: -600, To: 600}}
	f("unbuilt grouping", g.Append(nil), "016d"+"0161"+"02"+"af09"+"b009")
	total := TotalRow{Grouping: 300, Value: "x", Chains: m.Chains}
	f("total", total.Append(nil), "ac02"+"0178"+"02"+"01"+"13"+"14"+"00")
	f("seal", Seal("meta", []byte("k"), []byte("v")), "76"+"aba44706")

	f("block", appendBlock(nil, "nodes/10s", NodeKey{10, 3, 300}.Append(nil), []nodeRecord{{2, []byte{1, 2, 3}}, {3, []byte{4}}, {300, []byte{5}}}),
		"03"+"0203"+"0001"+"a80201"+"11f5a8c4"+"010203"+"04"+"05")

	row := FleetRow{Gap: 300, Set: AppendNodeSet(nil, []uint32{300}), Sketch: []byte{1, 2, 3, 4, 5, 6}}
	f("fleet row", row.Append(nil, "fleet/10s", []byte("key")), "ac02"+"03"+"00ac02"+"e8ac5c96"+"010203040506")
}

func TestKeys_SortAsTheyMean(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		times := rapid.Int64Range(window.MinTime, window.MaxTime)
		a := NodeKey{times.Draw(t, "a"), rapid.Uint32().Draw(t, "metric a"), rapid.Uint32().Draw(t, "node a")}
		b := NodeKey{times.Draw(t, "b"), rapid.Uint32().Draw(t, "metric b"), rapid.Uint32().Draw(t, "node b")}
		want := slices.Compare([]int64{a.Start, int64(a.Metric), int64(a.Node)}, []int64{b.Start, int64(b.Metric), int64(b.Node)})
		if got := slices.Compare(a.Append(nil), b.Append(nil)); got != want {
			t.Fatalf("%v against %v sorts %d, want %d", a, b, got, want)
		}
		x, y := FleetKey{a.Metric, a.Start}, FleetKey{b.Metric, b.Start}
		want = slices.Compare([]int64{int64(a.Metric), a.Start}, []int64{int64(b.Metric), b.Start})
		if got := slices.Compare(x.Append(nil), y.Append(nil)); got != want {
			t.Fatalf("%v against %v sorts %d, want %d", x, y, got, want)
		}
		if k, err := ParseNodeKey(a.Append(nil)); err != nil || k != a {
			t.Fatalf("parse of %v = %v, %v", a, k, err)
		}
		if k, err := ParseFleetKey(x.Append(nil)); err != nil || k != x {
			t.Fatalf("parse of %v = %v, %v", x, k, err)
		}
	})
}

func FuzzRows(f *testing.F) {
	key := FleetKey{1, 10}.Append(nil)
	row := FleetRow{1, AppendNodeSet(nil, []uint32{1, 2}), []byte("a sketch")}
	f.Add(key, row.Append(nil, "fleet/10s", key))
	f.Add(SeriesKey{1, 2}.Append(nil), Seal(TableSeries, SeriesKey{1, 2}.Append(nil), (&Counters{1, 1, 0, 0}).Append(nil)))
	f.Add(key, (&Grouping{Name: "m", Label: "a", Unbuilt: window.Span{From: -600, To: 600}}).Append(nil))
	f.Add(key, (&TotalRow{Grouping: 1, Value: "x", Chains: []Chain{{true, -10, 10}, {}}}).Append(nil))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		if g, err := ParseGrouping(value); err == nil && string(g.Append(nil)) != string(value) {
			t.Errorf("grouping %x is accepted as %v", value, g)
		}
		if total, err := ParseTotalRow(value); err == nil && string(total.Append(nil)) != string(value) {
			t.Errorf("total %x is accepted as %v", value, total)
		}
		if k, err := ParseNodeKey(key); err == nil && string(k.Append(nil)) != string(key) {
			t.Errorf("node key %x is accepted as %v", key, k)
		}
		if k, err := ParseFleetKey(key); err == nil && string(k.Append(nil)) != string(key) {
			t.Errorf("fleet key %x is accepted as %v", key, k)
		}
		if row, err := ParseFleetRow("fleet/10s", key, value); err == nil && string(row.Append(nil, "fleet/10s", key)) != string(value) {
			t.Errorf("fleet row %x is accepted as %v", value, row)
		}
		if k, c, err := ParseSeries(key, value, 10); err == nil {
			if again := Seal(TableSeries, k.Append(nil), c.Append(nil)); string(again) != string(value) {
				t.Errorf("series %x: %x is accepted as %v", key, value, c)
			}
		}
	})
}
