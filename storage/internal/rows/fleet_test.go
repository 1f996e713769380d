package rows

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// fleetModel has the sketches of fleet rows by metric and start.
type fleetModel [5]map[int64][]byte

// compare checks all ways to read the rows of a metric in a span.
func (m *fleetModel) compare(t *testing.T, r *rand.Rand, f *Fleet, metric uint32, span window.Span) {
	t.Helper()
	want := slices.DeleteFunc(slices.Sorted(maps.Keys(m[metric])), func(start int64) bool { return !span.Contains(start) })
	var forwards, backwards, inSteps []int64
	note := func(starts *[]int64, row FleetRowAt, err error) {
		t.Helper()
		*starts = append(*starts, row.Start)
		if err != nil || !bytes.Equal(row.Sketch, m[metric][row.Start]) {
			t.Fatalf("metric %d at %d: %d bytes, %v, want %d", metric, row.Start, len(row.Sketch), err, len(m[metric][row.Start]))
		}
	}
	for row, err := range f.Rows(metric, span) {
		note(&forwards, row, err)
	}
	for row, err := range f.RowsBackward(metric, span) {
		note(&backwards, row, err)
	}
	slices.Reverse(backwards)
	for c, step := f.Cursor(metric), (window.Span{From: span.From, To: span.From}); step.From < span.To; {
		if row, err := c.Next(step); row.Sketch != nil || err != nil {
			note(&inSteps, row, err)
		} else {
			step = window.Span{From: step.To, To: min(span.To, step.To+int64(1+r.IntN(90)))}
		}
	}
	if !slices.Equal(forwards, want) || !slices.Equal(backwards, want) || !slices.Equal(inSteps, want) {
		t.Fatalf("metric %d in %v, packed %+v: starts %v, backwards %v, in steps %v, want %v", metric, span, f.packingProgress, forwards, backwards, inSteps, want)
	}
	start := testWidth.Floor(span.From)
	if row, err := f.Get(metric, start); err != nil || !bytes.Equal(row.Sketch, m[metric][start]) {
		t.Fatalf("Get(%d, %d) = %d bytes, %v, want %d", metric, start, len(row.Sketch), err, len(m[metric][start]))
	}
}

func (m *fleetModel) compareByTime(t *testing.T, f *Fleet, span window.Span) {
	t.Helper()
	var got, want []Key
	for start := span.From; start < span.To; start += int64(testWidth) {
		for metric := range m {
			if m[metric][start] != nil {
				want = append(want, Key{Start: start, Metric: uint32(metric)})
			}
		}
	}
	for row, err := range f.RowsByTime(span, uint32(len(m))) {
		got = append(got, Key{Start: row.Start, Metric: row.Metric})
		if err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("RowsByTime(%v), packed %+v: %v, want %v", span, f.packingProgress, got, want)
	}
}

func TestFleet_PackingChangesNoRow(t *testing.T) {
	const first, length = -1500, 6000 // ten chunk spans around 1970
	for seed := range uint64(testenv.Rounds(3, 20)) {
		r, db := rand.New(rand.NewPCG(seed, 2)), newFile(t)
		want, closed, halfPacked := fleetModel{{}, {}, {}, {}, {}}, int64(first), 0
		for range 12 {
			update(t, db, func(w *Writer) {
				f := w.Fleet(testWidth)
				for range 30 {
					metric, at := uint32(r.IntN(len(want))), int64(first+r.IntN(length))
					start := testWidth.Floor(at)
					switch r.IntN(6) {
					case 0:
						closed += int64(r.IntN(300) - 50)
						if _, _, err := f.Pack(closed-1000, closed, r.IntN(40)); err != nil {
							t.Fatal(err)
						}
						halfPacked += min(1, int(f.packingProgress.Metric))
					case 1:
						for end := start + int64(r.IntN(900)); start < end; start += 10 {
							delete(want[metric], start)
							f.Delete(metric, start)
						}
					case 2, 3:
						for end := start + int64(r.IntN(900)); start < end; start += int64(10 + 10*r.IntN(3)) {
							want[metric][start] = randomValue(r)
							f.Put(metric, start, FleetRow{Set: []byte{0, 1}, Sketch: want[metric][start]})
						}
					default:
						want.compare(t, r, f, metric, window.Span{From: at, To: at + int64(r.IntN(length))})
					}
				}
			})
			view(t, db, func(in *Reader) {
				rows := 0
				for metric := range want {
					want.compare(t, r, in.Fleet(testWidth), uint32(metric), window.Span{From: 2 * first, To: 2 * length})
					rows += len(want[metric])
				}
				from := int64(first + 10*r.IntN(length/10))
				want.compareByTime(t, in.Fleet(testWidth), window.Span{From: from, To: from + int64(10*r.IntN(300))})
				err := in.Fleet(testWidth).Check(func(uint32, FleetRowAt) error { rows--; return nil }, func(_ string, _ []byte, err error) error { return err })
				if err != nil || rows != 0 {
					t.Fatalf("seed %d: Check misses %d rows, %v", seed, rows, err)
				}
			})
		}
		if halfPacked == 0 {
			t.Errorf("seed %d never stopped within a span", seed)
		}
	}
}

func TestFleet_DropKeepsPartlyExpiredChunks(t *testing.T) {
	db := newFile(t)
	update(t, db, func(w *Writer) {
		f := w.Fleet(testWidth)
		for start := int64(0); start < 1800; start += 10 {
			f.Put(1, start, FleetRow{Sketch: []byte{1}})
		}
		if moved, done, err := f.Pack(0, 1200, 1000); moved != 120 || !done || err != nil {
			t.Fatalf("Pack = %d, %v, %v, want 120 rows", moved, done, err)
		}
		for _, c := range []struct{ before, first int64 }{{590, 0}, {900, 600}, {1500, 1500}} {
			f.Drop(c.before, 1000)
			cursor := f.Cursor(1)
			if row, err := cursor.Next(window.Span{From: 0, To: 1800}); err != nil || row.Start != c.first {
				t.Errorf("after Drop(%d) the first row is at %d, %v, want %d", c.before, row.Start, err, c.first)
			}
		}
	})
}

func TestFleet_RowsByTimeBoundsItsMemory(t *testing.T) {
	testenv.Long(t)
	const numMetrics, numBuckets = 5 * maxCachedBlocks, 20
	db, want := newFile(t), FleetRow{Set: []byte{0, 1}, Sketch: make([]byte, targetBlockBytes/numBuckets)}
	update(t, db, func(w *Writer) {
		f := w.Fleet(testWidth)
		f.setPackingProgress(PackingProgress{Start: ChunkBuckets * int64(testWidth)})
		for i := range numMetrics * numBuckets {
			f.Put(uint32(i/numBuckets), int64(i%numBuckets)*int64(testWidth), want)
		}
	})
	heapBytes := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	view(t, db, func(in *Reader) {
		sketches := make([][]byte, 0, 2*numMetrics) // callers hold the rows of a bucket
		before, grown := heapBytes(), int64(0)
		for row, err := range in.Fleet(testWidth).RowsByTime(window.Span{To: 2 * int64(testWidth)}, numMetrics) {
			if err != nil || int(row.Metric) != len(sketches)%numMetrics || !bytes.Equal(row.Sketch, want.Sketch) {
				t.Fatalf("row %d = %v, %v", len(sketches), row, err)
			}
			if sketches = append(sketches, row.Sketch); len(sketches) == numMetrics {
				grown = heapBytes() - before
			}
		}
		if limit := int64(numMetrics * targetBlockBytes); len(sketches) != 2*numMetrics || grown > limit {
			t.Errorf("RowsByTime yields %d rows and holds %d bytes, want %d and at most %d", len(sketches), grown, 2*numMetrics, limit)
		}
	})
}
