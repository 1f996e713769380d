package promql

import (
	"math"
	"math/rand/v2"
	"testing"
)

// A value stays if fewer than k others come before it.
func TestTop_KeepsTheFirstOfEachInstant(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		values := make([]float64, random.IntN(30))
		series := make([]Series, len(values))
		for i := range values {
			values[i] = []float64{absent, math.NaN(), math.Inf(-1), 1, 1, random.Float64(), random.Float64()}[random.IntN(7)]
			series[i].Values = []float64{values[i], 0}
		}
		k, greatest := []float64{-1, 0, 1, 2.5, 4, 20, math.Inf(1), math.NaN()}[random.IntN(8)], random.IntN(2) == 0
		got := (&evaluation{at: Instants{To: 1, Step: 1}}).top(series, grouping{}, k, greatest)
		for i, x := range values {
			rank := 0.0
			for j, y := range values {
				tied := x == y || math.IsNaN(x) && math.IsNaN(y)
				if !Absent(y) && (tied && j < i || !tied && (math.IsNaN(x) || greatest && y > x || !greatest && y < x)) {
					rank++
				}
			}
			if !(rank < k) {
				x = absent
			}
			if math.Float64bits(got[i].Values[0]) != math.Float64bits(x) {
				t.Fatalf("top(%v, %v, greatest: %v) has %v at %d, want %v", values, k, greatest, got[i].Values[0], i, x)
			}
		}
	}
}
