package sketch

import (
	"math/big"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// The interval of AtHalf contains the exact value at any position, and a sketch and an accumulator
// agree.
func TestAtHalf_IntervalContainsTrueValue(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		vs := genNumbers().Draw(t, "values")
		if len(vs) == 0 {
			return
		}
		s := sketchOfNumbers(t, rapid.IntRange(MinPrecision, MaxPrecision).Draw(t, "precision"), vs)
		sorted := slices.SortedFunc(slices.Values(vs), Number.Cmp)
		a := NewAccumulator(s.Precision())
		a.Merge(s)
		halves := rapid.Uint64Range(0, 2*uint64(len(vs)-1)).Draw(t, "halves")
		e := s.AtHalf(halves)
		low, high := sorted[halves/2], sorted[(halves+1)/2]
		truth := new(big.Float).SetPrec(exactFloatPrecision).Add(low.big(), high.big())
		truth.Quo(truth, big.NewFloat(2))
		if e.Lower.big().Cmp(truth) > 0 || e.Upper.big().Cmp(truth) < 0 {
			t.Fatalf("AtHalf(%d) = %+v, truth %v", halves, e, truth)
		}
		if got := a.AtHalf(halves); got != e {
			t.Fatalf("Accumulator.AtHalf(%d) = %+v, want %+v", halves, got, e)
		}
		if median := s.AtHalf(s.Count() - 1); median != s.Median() {
			t.Fatalf("AtHalf(n-1) = %+v, want the median %+v", median, s.Median())
		}
	})
}

func TestAtHalf_PanicsAfterLastValue(t *testing.T) {
	f := func(halves uint64, vs ...int64) {
		t.Helper()
		defer func() {
			if recover() == nil {
				t.Errorf("AtHalf(%d) of %v does not panic", halves, vs)
			}
		}()
		sketchOf(DefaultPrecision, vs).AtHalf(halves)
	}
	f(0)
	f(1, 5)
	f(3, 5, 6)
}
