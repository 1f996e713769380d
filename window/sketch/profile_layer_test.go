package sketch

import (
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// A profile takes shortcuts for a sketch with a single layer. Its results must equal the results of
// the general code.
func TestProfile_SingleLayerShortcutsEqualGeneralResult(t *testing.T) {
	genBins := rapid.Custom(func(t *rapid.T) (bins []ExponentialBin) {
		for _, index := range slices.Sorted(slices.Values(rapid.SliceOfNDistinct(rapid.Int32Range(-3, 6), 0, 4, rapid.ID).Draw(t, "indexes"))) {
			bins = append(bins, ExponentialBin{Index: index, Count: rapid.Uint64Range(1, 3).Draw(t, "count")})
		}
		return bins
	})
	rapid.Check(t, func(t *rapid.T) {
		h := Exponential{Zeros: rapid.Uint64Range(0, 1).Draw(t, "zeros"), Negative: genBins.Draw(t, "negative"), Positive: genBins.Draw(t, "positive")}
		if n := len(h.Positive); n > 1 && len(h.Negative) == 0 && h.Zeros == 0 && rapid.Bool().Draw(t, "extremes") {
			h.Min, h.Max = new(math.Ldexp(1.5, int(h.Positive[0].Index))), new(math.Ldexp(1.5, int(h.Positive[n-1].Index)))
		}
		s, err := h.Sketch(7)
		if err != nil {
			t.Fatal(err)
		}
		s.Separate()
		p := s.Profile()
		if p.overlappingBins == nil || p.overlappingBins.layerWithAllValues() == nil {
			t.Skip("no single layer")
		}
		lower, upper := p.sumBounds()
		if wantLower, wantUpper := p.overlappingBins.layerWithAllValues().Profile().sumBounds(); lower != wantLower || upper != wantUpper {
			t.Errorf("the bounds of the sum differ from the layer's bounds")
		}
		ends := rapid.SliceOfNDistinct(rapid.IntRange(-80, 80), 2, 2, rapid.ID).Draw(t, "ends")
		from, to := valueUpperBound{realOf(float64(slices.Min(ends)) / 4), rapid.Bool().Draw(t, "from")}, valueUpperBound{realOf(float64(slices.Max(ends)) / 4), rapid.Bool().Draw(t, "to")}
		if r, inside := p.Between(from.threshold, to.threshold, !from.isExclusive, to.isExclusive), p.overlappingBins.countEntirelyBetween(from, to); r.Lower < min(r.Value, inside) {
			t.Errorf("Between(%v, %v) = %+v, but %d values are certainly inside", from, to, r, inside)
		}
	})
}
