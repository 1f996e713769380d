package sketch

import (
	"math/big"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"
)

func TestExactSum_AddsExactly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		var l, m exactSum
		want := new(big.Float).SetPrec(exactFloatPrecision)
		for i := range rapid.IntRange(0, 50).Draw(t, "n") {
			n, times := randomNumber(r), r.Uint64N(1<<62)>>r.IntN(62)
			x := new(big.Float).SetPrec(exactFloatPrecision).SetUint64(times)
			want.Add(want, x.Mul(x, n.big()))
			if i%2 == 0 {
				l.add(n, times)
			} else {
				m.add(n.neg(), times)
			}
		}
		if got := l.less(&m); got != (exactSumToFloat(&l).Cmp(exactSumToFloat(&m)) < 0) {
			t.Fatalf("less = %v", got)
		}
		l.subSum(&m)
		if exactSumToFloat(&l).Cmp(want) != 0 {
			t.Fatalf("the sum is %v, want %v", exactSumToFloat(&l), want)
		}
		l.multiply(uint64(Whole))
		want.Mul(want, big.NewFloat(1e9))
		if exactSumToFloat(&l).Cmp(want) != 0 {
			t.Fatalf("a billion times the sum is %v, want %v", exactSumToFloat(&l), want)
		}
	})
}

func exactSumToFloat(l *exactSum) *big.Float {
	n, e := l.big()
	z := new(big.Float).SetPrec(exactFloatPrecision).SetInt(n)
	return z.SetMantExp(z, e)
}
