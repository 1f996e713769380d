package stream

import (
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// histogramOf puts values into a histogram, as an SDK does.
func histogramOf(scale int, values []float64) sketch.Exponential {
	h := sketch.Exponential{Scale: scale}
	for _, v := range values {
		if v == 0 {
			h.Zeros++
			continue
		}
		side := &h.Positive
		if v < 0 {
			side = &h.Negative
		}
		i := int32(math.Ceil(math.Ldexp(math.Log2(math.Abs(v)), scale))) - 1
		*side = append(*side, sketch.ExponentialBin{Index: i, Count: 1})
	}
	if len(values) > 0 {
		least, greatest := slices.Min(values), slices.Max(values)
		h.Min, h.Max = &least, &greatest
	}
	return h
}

// checkEqualsValues checks that got, the merge of all counted points, equals one histogram of all
// values.
func checkEqualsValues(t *rapid.T, got *sketch.Sketch, values []float64, coarsest int) {
	if got.Cap() < min(coarsest, sketch.MaxPrecision) {
		t.Errorf("cap %d, but no point is coarser than %d", got.Cap(), coarsest)
	}
	want, err := histogramOf(got.Cap(), values).Sketch(sketch.MaxPrecision)
	if err != nil {
		t.Fatal(err)
	}
	if got.Count() != want.Count() || got.Min() != want.Min() || got.Max() != want.Max() {
		t.Errorf("%d values from %v to %v, want %d from %v to %v", got.Count(), got.Min(), got.Max(), want.Count(), want.Min(), want.Max())
	}
	counts := func(s *sketch.Sketch) (n []uint64) {
		for b := range s.Bins() {
			n = append(n, b.Count)
		}
		return n
	}
	if !slices.Equal(counts(got), counts(want)) {
		t.Errorf("bins of %v values, want %v", counts(got), counts(want))
	}
	// If the k-th value lies in the bin of rank k, every quantile lies in its interval.
	slices.Sort(values)
	rest := values
	for b := range got.Bins() {
		for _, v := range rest[:min(b.Count, uint64(len(rest)))] {
			if n, _ := sketch.Float(v); n.Cmp(b.Lower) < 0 || n.Cmp(b.Upper) > 0 {
				t.Errorf("%v is outside its bin, %v to %v", v, b.Lower, b.Upper)
			}
		}
		rest = rest[min(b.Count, uint64(len(rest))):]
	}
}

var (
	scales = rapid.IntRange(-3, 20)
	values = rapid.SliceOfN(rapid.Custom(func(t *rapid.T) float64 {
		return float64(rapid.IntRange(-200, 2000).Draw(t, "quarters")) / 4
	}), 0, 10)
)

// deliverShuffled applies the points in random order, with some duplicates, and returns the merge
// of the counted values.
func deliverShuffled(t *rapid.T, points []Point) *sketch.Sketch {
	sent := rapid.Permutation(points).Draw(t, "order")
	sent = append(sent, rapid.SliceOfN(rapid.SampledFrom(points), 0, 5).Draw(t, "repeats")...)
	sum := sketch.New(sketch.MaxPrecision)
	var checkpoint []byte
	for _, p := range sent {
		adds, next, verdict, err := Next(checkpoint, p, noon)
		if err != nil || verdict == Conflict || verdict == Baseline {
			t.Fatalf("%+v: %s, %v", p, verdict, err)
		}
		if adds != nil {
			sum.Merge(adds)
		}
		checkpoint = next
	}
	return sum
}

func TestDelta_AnySplitInAnyOrderGivesTheSum(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var points []Point
		var all []float64
		coarsest, now := maxScale, at(-3600)
		for range rapid.IntRange(1, 12).Draw(t, "points") {
			some, scale := values.Draw(t, "values"), scales.Draw(t, "scale")
			now += rapid.SampledFrom([]int64{0, 1, 5e9}).Draw(t, "gap")
			p := Point{Start: now, At: now + rapid.SampledFrom([]int64{1, 1e10}).Draw(t, "length"), Histogram: histogramOf(scale, some)}
			points, all, coarsest, now = append(points, p), append(all, some...), min(coarsest, scale), p.At
		}
		checkEqualsValues(t, deliverShuffled(t, points), all, coarsest)
	})
}

// Processes that share an identity, in sequence or concurrently, repeat all their values in every
// point, at random scales.
func TestCumulative_AnyPointsInAnyOrderGiveTheSum(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var points []Point
		var all []float64
		coarsest := maxScale
		for i := range rapid.IntRange(1, 4).Draw(t, "processes") {
			start := at(float64(-500 + i*rapid.SampledFrom([]int{1, 100}).Draw(t, "apart")))
			now := start
			var own []float64
			for range rapid.IntRange(1, 6).Draw(t, "points") {
				own = append(own, values.Draw(t, "values")...)
				scale := scales.Draw(t, "scale")
				coarsest = min(coarsest, scale)
				now += 1e10
				points = append(points, Point{Start: start, At: now, Cumulative: true, Histogram: histogramOf(scale, own)})
			}
			all = append(all, own...)
		}
		checkEqualsValues(t, deliverShuffled(t, points), all, coarsest)
	})
}
