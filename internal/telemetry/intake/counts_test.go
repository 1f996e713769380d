package intake

import (
	"math"
	"testing"
)

func TestRoundCount_AcceptsOnlyRoundingErrors(t *testing.T) {
	for want := uint64(1_000_000); want < 1_010_000; want++ {
		v := float64(float64(want)/1e6) * 1e6 // mantissa times power of ten, as vmagent parses
		if got, ok := RoundCount(v); !ok || got != want {
			t.Fatalf("RoundCount(%v) = %d, %t, want %d", v, got, ok, want)
		}
	}
	for _, v := range []float64{-1, 1e-30, 0.5, 1e6 + 1e-6, 1e12 + 0.5, 1e19, math.NaN(), math.Inf(1)} {
		if got, ok := RoundCount(v); ok {
			t.Errorf("RoundCount(%v) = %d, want it rejected", v, got)
		}
	}
}
