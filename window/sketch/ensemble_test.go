package sketch

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// wideSketch returns a sketch whose values need more than MaxBins bins, so that its scale is
// coarser than its precision.
func wideSketch(precision int, seed uint64) *Sketch {
	s := New(precision)
	r := rand.New(rand.NewPCG(seed, 3))
	for range 30 * MaxBins {
		s.AddInt(r.Int64() >> r.IntN(60))
		s.AddInt(-r.Int64() >> r.IntN(60))
	}
	return s
}

// drawPart generates a sketch that may have inexact extremes, a lower precision or a coarser scale.
// A merge inherits these properties, so they cannot simply be subtracted again.
func drawPart(t *rapid.T, precision int) *Sketch {
	s := sketchOfNumbers(t, precision, genNumbers().Draw(t, "values"))
	switch rapid.IntRange(0, 7).Draw(t, "kind") {
	case 0:
		s.inexactExtremes = true
	case 1:
		s.coarsestSourceShift += uint8(rapid.IntRange(1, 3).Draw(t, "cap"))
		s.coarsenBins(max(s.binShift, s.coarsestSourceShift))
	case 2:
		s.Coarsen(MinPrecision)
	case 3:
		s.coarsenBins(s.binShift + uint8(rapid.IntRange(1, 2).Draw(t, "as if it had too many bins")))
	}
	return s
}

// Without(i) equals the merge of the other sketches byte for byte, in any order of calls.
func TestEnsemble_WithoutEqualsTheMergeOfTheOthers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		precision := rapid.IntRange(MinPrecision, MaxPrecision).Draw(t, "precision")
		parts := make([]*Sketch, rapid.IntRange(1, 8).Draw(t, "parts"))
		for i := range parts {
			parts[i] = drawPart(t, precision)
		}
		e := NewEnsemble(precision, parts)
		check := func(description string, got *Accumulator, leftOut int) {
			want := NewAccumulator(precision)
			for k, p := range parts {
				if k != leftOut {
					want.Merge(p)
				}
			}
			merged := want.Sketch()
			checkSameBytes(t, description, got.Sketch(), merged)
			b, _ := got.AppendBinary(nil)
			if w, _ := want.AppendBinary(nil); string(b) != string(w) {
				t.Fatalf("%s: AppendBinary differs", description)
			}
			for _, q := range quantiles {
				if g, w := got.Quantile(q), merged.Quantile(q); g != w {
					t.Fatalf("%s: Quantile(%v) = %+v, want %+v", description, q, g, w)
				}
			}
		}
		for range testenv.Rounds(3, 2*len(parts)) {
			i := rapid.IntRange(-1, len(parts)-1).Draw(t, "left out")
			if i < 0 {
				check("all", e.All(), -1)
			} else {
				check(fmt.Sprintf("without %d", i), e.Without(i), i)
			}
		}
	})
}

// A sketch with too many bins coarsens the scale of the whole merge. Excluding the only such sketch
// restores the fine scale, but excluding one of two does not.
func TestEnsemble_WithoutWideSketchRestoresScale(t *testing.T) {
	parts := []*Sketch{sketchOf(8, []int64{1, 2, 3000}), wideSketch(8, 1), sketchOf(8, []int64{-5, 7777777})}
	if parts[1].Scale() == 8 {
		t.Fatalf("the wide part has scale %d", parts[1].Scale())
	}
	check := func() {
		t.Helper()
		e := NewEnsemble(8, parts)
		for i := range parts {
			want := New(8)
			for k, p := range parts {
				if k != i {
					want.Merge(p)
				}
			}
			checkSameBytes(t, fmt.Sprintf("without %d of %d", i, len(parts)), e.Without(i).Sketch(), want)
		}
	}
	check()
	if s := NewEnsemble(8, parts).Without(1).Sketch(); s.Scale() != 8 {
		t.Errorf("without the wide part the scale is %d, want 8", s.Scale())
	}
	parts = append(parts, wideSketch(8, 2))
	check()
}

// All sketches together have more than MaxBins bins. An estimate from All must not coarsen the
// ensemble's bins, because Without may need the finer scale.
func TestEnsemble_EstimatesKeepFineBins(t *testing.T) {
	parts := make([]*Sketch, 3)
	for i := range parts {
		parts[i] = New(8)
		for k := range 2000 {
			v, _ := Float(math.Pow(2, float64(2000*i+k)/256+0.001)) // each value falls into a bin of its own
			parts[i].addNumber(v, 1)
			parts[i].hasFloats = true
		}
	}
	e := NewEnsemble(8, parts)
	e.All().Median()
	for i := range parts {
		want := New(8)
		for k, p := range parts {
			if k != i {
				want.Merge(p)
			}
		}
		got := e.Without(i)
		if got.Median() != want.Median() {
			t.Errorf("median without %d: %+v, want %+v", i, got.Median(), want.Median())
		}
		checkSameBytes(t, fmt.Sprintf("without %d", i), got.Sketch(), want)
	}
}

func TestEnsemble_SingleSketch(t *testing.T) {
	e := NewEnsemble(7, []*Sketch{sketchOf(7, []int64{1, 2, 3})})
	if n, est := e.Without(0).Count(), e.Without(0).Median(); n != 0 || !est.Empty {
		t.Errorf("without the only part: %d values, median %+v", n, est)
	}
	if n := e.All().Count(); n != 3 {
		t.Errorf("All() has %d values, want 3", n)
	}
}

// BenchmarkEnsemble measures the time to compute, for each node, the median of all other nodes.
func BenchmarkEnsemble(b *testing.B) {
	for _, nodes := range []int{100, 1000, 10_000} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			parts := make([]*Sketch, nodes)
			for i, bytes := range encodedNodeSketches(DefaultPrecision, nodes, 1000) {
				parts[i] = new(Sketch)
				if err := parts[i].UnmarshalBinary(bytes); err != nil {
					b.Fatal(err)
				}
			}
			for b.Loop() {
				e := NewEnsemble(DefaultPrecision, parts)
				for i := range parts {
					e.Without(i).Median()
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(nodes), "ns/node")
		})
	}
}
