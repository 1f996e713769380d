package rows

import (
	"bytes"
	"encoding/hex"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var testLayouts = [][]float64{
	{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
	{.001, .002, .004, .008, .016, .032, .064, .128, .256, .512},
	{.01, .05, .1, .2, .5, 1},
	{-1e300, -math.Pi, 0, 1.0 / 3, math.E, 1e12},
	{},
}

// compactOf returns the compact form of the merge of valid histograms.
func compactOf(histograms ...sketch.Explicit) []byte {
	acc := sketch.NewAccumulator(7)
	for _, h := range histograms {
		s, err := h.Sketch(7)
		if err != nil {
			panic(err)
		}
		acc.Merge(s)
	}
	return acc.AppendCompact(nil)
}

func randomHistogram(r *rand.Rand, edges []float64) sketch.Explicit {
	h := sketch.Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1), Sum: new(0.0)}
	for range 1 + r.IntN(40) {
		v, at := 0.05*math.Exp(r.NormFloat64()), 0
		for at < len(edges) && edges[at] < v {
			at++
		}
		h.Counts[at]++
		*h.Sum += v
	}
	return h
}

// randomExplicit returns a sketch of one or several layouts, at times with extremes or a huge count.
func randomExplicit(r *rand.Rand) []byte {
	histograms := make([]sketch.Explicit, 1+r.IntN(2)*r.IntN(3))
	for i := range histograms {
		h := randomHistogram(r, testLayouts[r.IntN(len(testLayouts))])
		if r.IntN(3) == 0 {
			h.Min, h.Max, h.Bounds = new(r.Float64()/50), new(0.3), r.IntN(2) == 0
		}
		if r.IntN(5) == 0 {
			h.Counts[r.IntN(len(h.Counts))] += sketch.MaxCount >> (1 + r.IntN(40))
		}
		histograms[i] = h
	}
	return compactOf(histograms...)
}

// dictionaryBlock compresses values even if that saves nothing. The body is nil if it is impossible.
func dictionaryBlock(hasSets bool, values ...[]byte) encodedBlock {
	var b block
	for i, v := range values {
		b.records, b.data = append(b.records, recordLocation{uint64(i) << 32, uint32(len(b.data)), uint32(len(v))}), append(b.data, v...)
	}
	body, _ := new(blockBodyEncoder).encodeWithDictionary(b.records, b.data, hasSets)
	return encodedBlock{key: lastKey, previousBlockKey: firstKey, recordCount: len(values), isCompressed: true, body: body}
}

func checkExpansion(t *testing.T, eb encodedBlock, values [][]byte) {
	t.Helper()
	b, err := eb.decodeAndExpand()
	if err != nil {
		t.Fatalf("expanding %x: %v", values, err)
	}
	for i, want := range values {
		if got := b.storedValue(i); !bytes.Equal(got, want) {
			t.Fatalf("row %d expands to %x, want %x", i, got, want)
		}
	}
}

func pinnedRows() [][]byte {
	edges, set := []float64{.1, .5, 1}, AppendNodeSet(nil, []uint32{7})
	return [][]byte{
		FleetRow{set, compactOf(sketch.Explicit{Edges: edges, Counts: []uint64{3, 0, 1, 0}, Sum: new(0.75)})}.Append(nil),
		FleetRow{set, compactOf(sketch.Explicit{Edges: edges, Counts: []uint64{0, 5, 2, 1}, Sum: new(6.5), Max: new(3.0)})}.Append(nil),
		FleetRow{AppendNodeSet(nil, []uint32{7, 8}), []byte{0xc1, 0xc2}}.Append(nil),
	}
}

func TestDictionary_IsPinned(t *testing.T) {
	const want = "01" + "0201020201000401" + "07" + "020007" + "03000700" + "06" + "1f21a101200f" + // tag, bits, sets, edges
		"0100" + "040504" + "d8600203" + "fcba0a601a" + "0300c1c2" // nodes, headers, values
	eb := dictionaryBlock(true, pinnedRows()...)
	if got := hex.EncodeToString(eb.body); got != want {
		t.Errorf("body = %s, want %s", got, want)
	}
	checkExpansion(t, eb, pinnedRows())
}

func TestDictionary_IsLossless(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for round := range 300 {
		values, hasSets := make([][]byte, 1+r.IntN(60)), round%2 == 0
		for i := range values {
			v := randomValue(r)
			if r.IntN(4) == 0 {
				v[r.IntN(len(v))] ^= 1 << r.IntN(8)
			}
			values[i] = v
			if hasSets {
				values[i] = FleetRow{AppendNodeSet(nil, []uint32{r.Uint32N(9), 300}), v}.Append(nil)
			}
		}
		checkExpansion(t, dictionaryBlock(hasSets, values...), values)
	}
}

func FuzzDictionary(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 1))
	f.Add(pinnedRows()[0], pinnedRows()[1], true)
	for range 10 {
		f.Add(randomExplicit(r), randomExplicit(r), false)
	}
	f.Fuzz(func(t *testing.T, a, b []byte, hasSets bool) {
		if eb := dictionaryBlock(hasSets, a, b, a); len(a) > 0 && len(b) > 0 && eb.body != nil {
			checkExpansion(t, eb, [][]byte{a, b, a})
		}
	})
}

// classicRows returns the fleet rows of one bucket, with several layouts on each pod.
func classicRows(n int) (values []FleetRow) {
	r := rand.New(rand.NewPCG(1, 1))
	for i := range n {
		values = append(values, FleetRow{AppendNodeSet(nil, []uint32{uint32(i / 30)}), compactOf(randomHistogram(r, testLayouts[i/5%3]))})
	}
	return values
}

func putRows(w *Writer, start int64, values []FleetRow) {
	w.UseDictionaries = true
	for metric, row := range values {
		w.Fleet(testWidth).Put(uint32(metric), start, row)
	}
}

func TestTable_StoresEdgesOnceAndDecodesBlocksOnce(t *testing.T) {
	db, values := newFile(t), classicRows(3000)
	update(t, db, func(w *Writer) { putRows(w, 0, values) })
	view(t, db, func(in *Reader) {
		table := in.Blocks(RecentTable(testWidth))
		stats := table.bucket.Stats()
		if got := stats.LeafInuse / len(values); got > 15 {
			t.Errorf("a row takes %d bytes, want at most 15", got)
		}
		decoded := make(map[*block]bool)
		for _, metric := range rand.New(rand.NewPCG(1, 1)).Perm(len(values)) {
			if got, err := in.Fleet(testWidth).Get(uint32(metric), 0); err != nil || !bytes.Equal(got.Sketch, values[metric].Sketch) {
				t.Fatalf("Get(%d) = %x, %v, want %x", metric, got, err, values[metric])
			}
			decoded[table.lastUsedBlock] = true
		}
		if want := stats.KeyN - 1; len(decoded) != want {
			t.Errorf("%d blocks were decoded, want %d", len(decoded), want)
		}

		want := len(decoded)*blockOverheadBytes + len(values)*recordLocationBytes
		if got := in.CachedBlockBytes(); got < want || got > 2*want {
			t.Errorf("CachedBlockBytes = %d, want %d to twice that", got, want)
		}
	})
}

func BenchmarkClassicRows(b *testing.B) {
	db, values := newFile(b), classicRows(1000)
	write := func(w *Writer) {
		w.Fleet(testWidth).Drop(600, math.MaxInt)
		for start := int64(0); start < 600; start += 30 {
			putRows(w, start, values)
		}
	}
	read := func(in *Reader) {
		for metric := range values {
			for _, err := range in.Fleet(testWidth).Rows(uint32(metric), window.Span{From: 0, To: 600}) {
				if err != nil {
					b.Fatal(err)
				}
			}
		}
	}
	run := func(name string, fn func()) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				fn()
			}
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*20*len(values)), "ns/row")
		})
	}
	update(b, db, write)
	run("write", func() { update(b, db, write) })
	run("recent", func() { view(b, db, read) })
	update(b, db, func(w *Writer) {
		w.UseDictionaries = true
		_, _, w.Err = w.Fleet(testWidth).Pack(0, 600, math.MaxInt)
	})
	run("packed", func() { view(b, db, read) })
}
