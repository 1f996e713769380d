package sketch

import (
	"math"
	"slices"
	"testing"
)

// mergeExplicit merges histograms and plain values.
func mergeExplicit(t *testing.T, histograms []Explicit, values ...float64) *Accumulator {
	t.Helper()
	a := NewAccumulator(DefaultPrecision)
	for _, h := range histograms {
		s, err := h.Sketch(DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}
		a.Merge(s)
	}

	plain := New(DefaultPrecision)
	for _, v := range values {
		if err := plain.Add(v); err != nil {
			t.Fatal(err)
		}
	}
	a.Merge(plain)
	return a
}

func TestAtMost_DoesNotDivideOpenBuckets(t *testing.T) {
	slow := Explicit{Edges: []float64{1, 10}, Counts: []uint64{10, 0, 90}}
	slowWithExtremes := slow
	slowWithExtremes.Min, slowWithExtremes.Max = new(0.5), new(60.0)
	withoutEdges := Explicit{Counts: []uint64{100}, Sum: new(5000.0)}
	cold := Explicit{Edges: []float64{-5, 5}, Counts: []uint64{30, 70, 0}}
	coldWithMin := cold
	coldWithMin.Min = new(-15.0)

	for _, c := range []struct {
		name      string
		histogram Explicit
		threshold float64
		want      Ranks
	}{
		{"at the last edge", slow, 10, Ranks{10, 10, 10}},
		{"above the last edge", slow, 15, Ranks{10, 100, 10}},
		{"infinity", slow, math.Inf(1), Ranks{100, 100, 100}},
		{"in a first bucket that begins at 0", slow, 0.5, Ranks{0, 10, 5}},
		{"below the maximum", slowWithExtremes, 59, Ranks{10, 99, 10}},
		{"at the maximum", slowWithExtremes, 60, Ranks{100, 100, 100}},
		{"without edges", withoutEdges, 100, Ranks{0, 100, 0}},
		{"below a negative first edge", cold, -10, Ranks{0, 30, 30}},
		{"between the minimum and the first edge", coldWithMin, -10, Ranks{1, 30, 15}},
		{"below a first edge of 0", Explicit{Edges: []float64{0}, Counts: []uint64{7, 0}}, -1, Ranks{0, 7, 0}},
	} {
		threshold := Inf(1)
		if isFinite(c.threshold) {
			threshold = realOf(c.threshold)
		}

		got := mergeExplicit(t, []Explicit{c.histogram}).Profile().AtMost(threshold)
		if got != c.want {
			t.Errorf("%s: AtMost(%v) = %+v, want %+v", c.name, c.threshold, got, c.want)
		}
	}
}

func TestQuantile_PlacesValuesWithoutEdgesAboveAllOthers(t *testing.T) {
	withoutEdges := Explicit{Counts: []uint64{20}, Sum: new(20.0)}
	classic := Explicit{Edges: []float64{10, 20}, Counts: []uint64{40, 40, 0}}
	withClassic := mergeExplicit(t, []Explicit{withoutEdges, classic})
	withPlain := mergeExplicit(t, []Explicit{withoutEdges}, slices.Repeat([]float64{3, 5, 7, 9}, 20)...)

	for _, c := range []struct {
		values  *Accumulator
		q, want float64
	}{
		{withClassic, 0.5, 12.5},
		{withClassic, 0.99, 20},
		{withPlain, 0.5, 7},
		{withPlain, 0.99, 9},
	} {
		got := c.values.Quantile(c.q)
		if math.Abs(got.Float64()-c.want) > 1e-9 {
			t.Errorf("Quantile(%v) = %+v, want %v", c.q, got, c.want)
		}
	}
}

func TestOpenBuckets_NamesMissingEdgesDespiteExtremes(t *testing.T) {
	a := mergeExplicit(t, []Explicit{
		{Counts: []uint64{3}, Min: new(2.0), Max: new(50.0)},
		{Edges: []float64{5, 10}, Counts: []uint64{1, 1, 4}, Min: new(1.0), Max: new(60.0)},
	})

	got := slices.Collect(a.OpenBuckets())
	want := []Bin{{Int(1), Int(60), 3, true, true}, {Int(10), Int(60), 4, false, true}}
	if !slices.Equal(got, want) {
		t.Errorf("OpenBuckets() = %+v, want %+v", got, want)
	}
}
