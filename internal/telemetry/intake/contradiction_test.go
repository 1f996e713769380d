package intake

import (
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// exponentialPointOf returns a point whose bins are the given number of indexes too far from zero.
func exponentialPointOf(values []float64, scale int, shift int32) *stream.Point {
	h := sketch.Exponential{Scale: scale, Min: new(slices.Min(values)), Max: new(slices.Max(values)), Sum: new(0.0)}
	counts := map[bool]map[int32]uint64{false: {}, true: {}}
	for _, v := range values {
		*h.Sum += v
		counts[v < 0][int32(math.Ceil(math.Ldexp(math.Log2(math.Abs(v)), scale)))-1+shift]++
	}

	for isNegative, bins := range map[bool]*[]sketch.ExponentialBin{false: &h.Positive, true: &h.Negative} {
		for _, i := range slices.Sorted(maps.Keys(counts[isNegative])) {
			*bins = append(*bins, sketch.ExponentialBin{Index: i, Count: counts[isNegative][i]})
		}
	}

	return &stream.Point{Histogram: h}
}

func TestContradictsItself_FindsOnlyMisplacedBins(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for round := range 600 {
		values := make([]float64, 20+random.IntN(200))
		median, sign := math.Exp(10*random.NormFloat64()), float64(1-2*(round%2))
		for i := range values {
			values[i] = sign * median * math.Exp(random.NormFloat64()/2)
		}

		scale := random.IntN(8)
		for shift, want := range map[int32]bool{0: false, 3 << scale: true, -3 << scale: true} {
			if got := ContradictsItself(exponentialPointOf(values, scale, shift)); got != want {
				t.Fatalf("round %d: ContradictsItself(scale %d, shifted by %d) = %v, want %v", round, scale, shift, got, want)
			}
		}

		for i := range len(values) / 2 {
			values[i] = -values[i]
		}
		if ContradictsItself(exponentialPointOf(values, scale, 0)) {
			t.Fatalf("round %d: ContradictsItself(values of both signs) = true", round)
		}
	}
}

func negate(v *float64) *float64 {
	if v == nil {
		return nil
	}
	return new(-*v)
}

func TestContradictsItself_ToleratesHealthySenders(t *testing.T) {
	var none *float64
	// The buckets end at 1, 2, 100, 200 and infinity.
	f := func(name string, want bool, sum, minimum, maximum *float64, counts ...uint64) {
		t.Helper()
		e := &sketch.Explicit{Edges: []float64{1, 2, 100, 200}, Counts: make([]uint64, 5), Sum: sum, Min: minimum, Max: maximum}
		copy(e.Counts, counts)

		if got := ContradictsItself(&stream.Point{Explicit: e}); got != want {
			t.Errorf("%s: ContradictsItself = %v, want %v", name, got, want)
		}

		e.Edges = []float64{-200, -100, -2, -1}
		e.Sum, e.Min, e.Max = negate(sum), negate(maximum), negate(minimum)
		slices.Reverse(e.Counts)
		if got := ContradictsItself(&stream.Point{Explicit: e}); got != want {
			t.Errorf("%s, with all signs reversed: ContradictsItself = %v, want %v", name, got, want)
		}
	}

	f("a sum in a larger unit", true, new(15.0), none, none, 0, 0, 0, 100)
	f("a sum in a smaller unit", true, new(150e3), none, none, 0, 100)
	f("buckets above the maximum", true, none, none, new(50.0), 0, 0, 0, 100)
	f("buckets below the minimum", true, none, new(50.0), none, 0, 100)
	f("a misplaced tail", true, new(1500.0), new(1.1), new(1.9), 0, 960, 0, 40)

	f("no values", false, new(7.0), none, none)
	f("an outlier that only the sum has, among few values", false, new(1e6), none, none, 0, 4)
	f("an outlier that only the sum has", false, new(1500.0), none, none, 0, 10)
	f("an outlier that only the sum and the maximum have", false, new(1e6), none, new(1e6), 0, 10)
	f("outliers that only the buckets have", false, new(15.0), none, new(1.9), 0, 10, 0, 4)
	f("outliers that only the buckets have, without a sum", false, none, none, new(1.9), 0, 10, 0, 4)
	f("a burst that only the buckets have", false, new(1000.0), none, none, 0, 940, 0, 60)
	f("a sum that lags", false, new(60.0), none, none, 0, 100)
	f("a decayed maximum", false, new(15e3), none, new(1.5), 0, 0, 0, 100)
	f("rounded extremes", false, none, none, new(99.99), 0, 0, 0, 100)
	f("an untracked sum", false, new(0.0), none, new(1.5), 0, 0, 0, 100)
	f("an untracked maximum", false, none, none, new(0.0), 0, 0, 0, 100)
	f("an observed NaN", false, new(math.NaN()), none, new(1.5), 0, 10, 0, 0, 10)
	f("an observed infinity", false, new(math.Inf(1)), none, none, 0, 10)
	f("a sum in float32", false, new(float64(1<<25)), none, none, 0, 1e9)
	f("negative values in the first bucket", false, new(-1e9), none, none, 1, 100)
	f("huge values in the last bucket", false, new(1e18), none, none, 0, 100, 0, 0, 1)

	for _, bins := range [][]sketch.ExponentialBin{nil, {{Index: 0, Count: 1}}} {
		h := sketch.Exponential{Zeros: 1e6, Positive: bins, Sum: new(0.5e6), Min: new(0.4)}
		if ContradictsItself(&stream.Point{Histogram: h}) {
			t.Errorf("ContradictsItself(zeros without their threshold, and the bins %v) = true", bins)
		}
	}
}

func BenchmarkContradictsItself(b *testing.B) {
	var values []float64
	for i := range 100 {
		values = append(values, math.Exp2(float64(i)/8+0.01))
	}

	p := exponentialPointOf(values, 3, 0)
	for b.Loop() {
		ContradictsItself(p)
	}
}
