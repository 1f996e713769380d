package sketch

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testenv"
)

// wide returns a sketch of so many values that its scale is coarser than its
// precision.
func wide(precision int, seed uint64) *Sketch {
	s := New(precision)
	r := rand.New(rand.NewPCG(seed, 3))
	for range 30 * MaxBins {
		s.AddInt(r.Int64() >> r.IntN(60))
		s.AddInt(-r.Int64() >> r.IntN(60))
	}
	return s
}

// drawPart draws a sketch that may have any of the properties that cannot be taken
// away again.
func drawPart(t *rapid.T, precision int) *Sketch {
	s := sketchOfNumbers(t, precision, numbers().Draw(t, "values"))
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

// What remains without a part is what merging the others gives, byte for byte, in
// any order of asking.
func TestEnsemble_WithoutEqualsTheMergeOfTheOthers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		precision := rapid.IntRange(MinPrecision, MaxPrecision).Draw(t, "precision")
		parts := make([]*Sketch, rapid.IntRange(1, 8).Draw(t, "parts"))
		for i := range parts {
			parts[i] = drawPart(t, precision)
		}
		e := NewEnsemble(precision, parts)
		check := func(what string, got *Accumulator, leftOut int) {
			want := NewAccumulator(precision)
			for k, p := range parts {
				if k != leftOut {
					want.Merge(p)
				}
			}
			merged := want.Sketch()
			sameBytes(t, what, got.Sketch(), merged)
			b, _ := got.AppendBinary(nil)
			if w, _ := want.AppendBinary(nil); string(b) != string(w) {
				t.Fatalf("%s: AppendBinary differs", what)
			}
			for _, q := range quantiles {
				if g, w := got.Quantile(q), merged.Quantile(q); g != w {
					t.Fatalf("%s: Quantile(%v) = %+v, want %+v", what, q, g, w)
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

// Parts with more bins than fit make the scale of all coarse; without the only one
// of them it is fine again, without one of two it is not.
func TestEnsemble_WithoutTheWideOne(t *testing.T) {
	parts := []*Sketch{sketchOf(8, []int64{1, 2, 3000}), wide(8, 1), sketchOf(8, []int64{-5, 7777777})}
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
			sameBytes(t, fmt.Sprintf("without %d of %d", i, len(parts)), e.Without(i).Sketch(), want)
		}
	}
	check()
	if s := NewEnsemble(8, parts).Without(1).Sketch(); s.Scale() != 8 {
		t.Errorf("without the wide part the scale is %d, want 8", s.Scale())
	}
	parts = append(parts, wide(8, 2))
	check()
}

// Where all parts together have more bins than fit, answers about them leave the bins as
// they are: those of the others may be finer.
func TestEnsemble_AnswersLeaveWideBins(t *testing.T) {
	parts := make([]*Sketch, 3)
	for i := range parts {
		parts[i] = New(8)
		for k := range 2000 {
			v, _ := Float(math.Pow(2, float64(2000*i+k)/256+0.001)) // a bin each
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
		sameBytes(t, fmt.Sprintf("without %d", i), got.Sketch(), want)
	}
}

func TestEnsemble_OfOne(t *testing.T) {
	e := NewEnsemble(7, []*Sketch{sketchOf(7, []int64{1, 2, 3})})
	if n, est := e.Without(0).Count(), e.Without(0).Median(); n != 0 || !est.Empty {
		t.Errorf("without the only part: %d values, median %+v", n, est)
	}
	if n := e.All().Count(); n != 3 {
		t.Errorf("All() has %d values, want 3", n)
	}
}

// The cost of every median without one node.
func BenchmarkEnsemble(b *testing.B) {
	for _, nodes := range []int{100, 1000, 10_000} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			parts := make([]*Sketch, nodes)
			for i, bytes := range encoded(DefaultPrecision, nodes, 1000) {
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
