package sketch

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

var vectorLayouts = [][]float64{{.005, .01, .1, .25, 1, 10}, {.1, 1. / 3, 2}, {-2, -1, 0, 1, 5}, {}}

// randomClassic returns a compact classic histogram. Its values often lie on an edge, and its sum is slightly off.
func randomClassic(t testing.TB, random *rand.Rand, edges []float64, withExtremes bool) []byte {
	h := Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1), Bounds: random.IntN(4) == 0}
	sum, least, greatest := 0.0, math.Inf(1), math.Inf(-1)
	for range 1 + random.IntN(5) {
		v := math.Exp(2*random.NormFloat64() - 1)
		if len(edges) > 0 && random.IntN(2) == 0 {
			v = max(-sum, edges[random.IntN(len(edges))])
		}
		at, _ := slices.BinarySearch(edges, v)
		h.Counts[at]++
		sum, least, greatest = sum+v, min(least, v), max(greatest, v)
	}
	h.Sum = new(sum * (1 + 1e-9*float64(random.IntN(3)-1)))
	if withExtremes {
		h.Min, h.Max = &least, &greatest
	}
	s, err := h.Sketch(DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	a := NewAccumulator(DefaultPrecision)
	a.Merge(s)
	return a.AppendCompact(nil)
}

// checkSelection compares a run of slots with the merge of its sketches, and reports whether Sum succeeded.
func checkSelection(t *testing.T, v *Vectors, slots [][][]byte, from, to int) bool {
	t.Helper()
	got, want := NewAccumulator(DefaultPrecision), NewAccumulator(DefaultPrecision)
	for _, b := range slices.Concat(slots[from:to]...) {
		if err := want.MergeCompact(b); err != nil {
			t.Fatalf("Add(%x) succeeded, but MergeCompact = %v", b, err)
		}
	}
	if n := v.Select(from, to); n != want.Count() {
		t.Fatalf("Select(%d, %d) = %d, want %d", from, to, n, want.Count())
	} else if n == 0 {
		return false
	}
	v.MergeInto(got)
	if !bytes.Equal(got.AppendCompact(nil), want.AppendCompact(nil)) {
		t.Fatalf("slots %d to %d merge to %x, want %x", from, to, got.AppendCompact(nil), want.AppendCompact(nil))
	}
	for _, edge := range slices.Concat(vectorLayouts...) {
		if n, ok := v.AtMost(edge); ok && want.Profile().AtMost(realOf(edge)) != (Ranks{n, n, n}) {
			t.Fatalf("AtMost(%v) = %d, want %+v", edge, n, want.Profile().AtMost(realOf(edge)))
		}
	}
	for _, q := range []float64{0, 0.01, 0.5, 0.75, 0.99, 1} {
		if e, ok := v.Quantile(q); ok && e != want.Quantile(q) {
			t.Fatalf("Quantile(%v) = %#v, want %#v", q, e, want.Quantile(q))
		}
	}
	sum, ok := v.Sum()
	if ok && sum != want.Profile().Sum().Float64() {
		t.Fatalf("Sum() = %v, want %+v", sum, want.Profile().Sum())
	}
	return ok
}

func TestVectors_EqualMergedSketches(t *testing.T) {
	random, sums := rand.New(rand.NewPCG(1, 2)), 0
	var v Vectors
	for round := range 600 {
		slots := make([][][]byte, 1+round/40)
		v.Reset(len(slots), DefaultPrecision, false)
		for range random.IntN(12) {
			at := random.IntN(len(slots))
			b := randomClassic(t, random, vectorLayouts[random.IntN(1+round%4)], random.IntN(2) < round%3)
			slots[at] = append(slots[at], b)
			if !v.Add(at, b) {
				t.Fatalf("Add(%x) = false", b)
			}
		}
		for range 12 {
			from := random.IntN(len(slots))
			sums += boolToInt(checkSelection(t, &v, slots, from, from+1+random.IntN(len(slots)-from)))
		}
	}
	if sums < 3000 {
		t.Errorf("Sum succeeded %d times, want most of the non-empty selections", sums)
	}
}

func TestVectors_RejectOtherSketches(t *testing.T) {
	manyEdges := Explicit{Counts: []uint64{1}}
	for i := range maxVectorColumns {
		manyEdges.Edges, manyEdges.Counts = append(manyEdges.Edges, float64(i)), append(manyEdges.Counts, 1)
	}
	plain := New(DefaultPrecision)
	plain.AddIntN(7, 3)
	sketches := []*Sketch{plain}
	for _, h := range []Explicit{
		manyEdges, {Counts: []uint64{2}, Sum: new(-1.0)}, {Counts: []uint64{2}, Sum: new(1e30)}, {Counts: []uint64{2}, Sum: new(1e-30)},
	} {
		s, err := h.Sketch(DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}
		sketches = append(sketches, s)
	}
	for i, s := range sketches {
		var v Vectors
		a := NewAccumulator(DefaultPrecision)
		a.Merge(s)
		v.Reset(1, DefaultPrecision, false)
		if v.Add(0, a.AppendCompact(nil)) {
			t.Errorf("Add(sketch %d) = true", i)
		}
		v.Reset(1, DefaultPrecision, true)
		if !v.Add(0, a.AppendCompact(nil)) || v.Select(0, 1) != s.Count() {
			t.Errorf("sketch %d counts %d, want %d", i, v.Select(0, 1), s.Count())
		}
	}
}

func FuzzVectors(f *testing.F) {
	random := rand.New(rand.NewPCG(3, 4))
	for i := range 8 {
		f.Add(randomClassic(f, random, vectorLayouts[i%4], i < 4))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var v Vectors
		v.Reset(1, DefaultPrecision, false)
		if ok := v.Add(0, b); ok && NewAccumulator(DefaultPrecision).MergeCompact(b) == nil {
			checkSelection(t, &v, [][][]byte{{b}}, 0, 1)
		} else if ok && v.Select(0, 1) > 0 {
			a := NewAccumulator(DefaultPrecision)
			v.MergeInto(a)
			a.Quantile(0.9) // must not panic
		}
	})
}

func TestInterpolateExact_EqualsBigNumbers(t *testing.T) {
	random := rand.New(rand.NewPCG(5, 6))
	draw := func() Number {
		x := math.Ldexp(float64(random.Int64N(1<<random.IntN(54))), -random.IntN(1+random.IntN(300)))
		return finiteNumber([]float64{x, x, -x, float64(random.IntN(100)) / 100}[random.IntN(4)])
	}
	for range 50_000 {
		a, b := draw(), draw()
		fraction := []float64{random.Float64(), float64(1+random.IntN(7)) / 8, 1 - 0x1p-53, 0x1p-60}[random.IntN(4)]
		down, up, ok := interpolateFloats(a.Float64(), b.Float64(), fraction)
		if wantDown, wantUp := interpolateBig(a, b, fraction); ok && (finiteNumber(down) != wantDown || finiteNumber(up) != wantUp) {
			t.Fatalf("interpolateFloats(%v, %v, %v) = %v, %v, want %v, %v", a, b, fraction, down, up, wantDown, wantUp)
		}
	}
}

func TestValueAtRank_FindsTheSmallestFloat(t *testing.T) {
	random := rand.New(rand.NewPCG(7, 8))
	for round := range 3000 {
		a := NewAccumulator(DefaultPrecision)
		if err := a.MergeCompact(randomClassic(t, random, vectorLayouts[round%3], false)); err != nil {
			t.Fatal(err)
		}
		model, rank := &a.overlappingBins().model, float64(a.Count())*float64(1+random.IntN(20))/20
		v := model.valueAtRank(rank, -100, 100)
		countUpTo := func(v float64) float64 {
			whole, part := estimateCountUpTo(model.bins, v, false)
			return float64(whole) + part
		}
		if countUpTo(v) < rank || countUpTo(math.Nextafter(v, -100)) >= rank {
			t.Fatalf("valueAtRank(%v) = %v in %+v", rank, v, model.bins)
		}
	}
}
