package sketch

import (
	"math"
	"math/big"
	"testing"

	"pgregory.net/rapid"
)

func TestDifference_IsRoundedOutward(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ns := genNumbers().Draw(t, "numbers")
		if len(ns) < 2 {
			return
		}
		a, b := ns[0], ns[1]
		value, down, up := Difference(a, b)
		truth := new(big.Float).SetPrec(exactFloatPrecision).Sub(a.big(), b.big())
		if new(big.Float).SetFloat64(down).Cmp(truth) > 0 || new(big.Float).SetFloat64(up).Cmp(truth) < 0 || value < down || value > up {
			t.Fatalf("Difference(%v, %v) = %v in [%v, %v], truth %v", a, b, value, down, up, truth)
		}
		if up > math.Nextafter(down, math.Inf(1)) {
			t.Fatalf("Difference(%v, %v): [%v, %v] are not neighbours", a, b, down, up)
		}
	})
}

func TestDifference_ExtremeValues(t *testing.T) {
	f := func(a, b Number, value, down, up float64) {
		t.Helper()
		if v, d, u := Difference(a, b); v != value || d != down || u != up {
			t.Errorf("Difference(%v, %v) = %v, %v, %v, want %v, %v, %v", a, b, v, d, u, value, down, up)
		}
	}
	f(Int(5), Int(7), -2, -2, -2)
	f(Int(math.MaxInt64), Int(math.MaxInt64-1), 1, 1, 1)
	f(Int(math.MaxInt64), Int(math.MinInt64), 1<<64, math.Nextafter(1<<64, 0), 1<<64)
	f(Int(math.MinInt64), Int(math.MaxInt64), -1<<64, -1<<64, math.Nextafter(-1<<64, 0))
	f(finiteNumber(0.5), Int(math.MaxInt64), -1<<63, -1<<63, math.Nextafter(-1<<63, 0))
	f(finiteNumber(math.MaxFloat64), finiteNumber(-math.MaxFloat64), math.Inf(1), math.MaxFloat64, math.Inf(1))
	f(finiteNumber(-math.MaxFloat64), finiteNumber(math.MaxFloat64), math.Inf(-1), math.Inf(-1), -math.MaxFloat64)
}

func BenchmarkDifference(b *testing.B) {
	for b.Loop() {
		Difference(finiteNumber(1234.5678), finiteNumber(3.14159))
	}
}
