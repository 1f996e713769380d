package evaluate

import (
	"math"
	"math/big"
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestBound_ArithmeticEnclosesTheExactResult(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	rat := func(f float64) *big.Rat { return new(big.Rat).SetFloat64(f) }
	check := func(name string, exact *big.Rat, compute func(Bound) float64) {
		t.Helper()
		if lower, upper := compute(Lower), compute(Upper); rat(lower).Cmp(exact) > 0 || rat(upper).Cmp(exact) < 0 {
			t.Errorf("%s = [%v, %v], want it to hold %s", name, lower, upper, exact.FloatString(30))
		}
	}

	for range 1000 {
		n, v := float64(1+random.IntN(1000)), random.NormFloat64()
		x := random.NormFloat64() - float64(random.IntN(2))*n*v // half of the sums nearly cancel
		product := new(big.Rat).Mul(rat(n), rat(v))
		check("AddProduct", product.Add(product, rat(x)), func(b Bound) float64 { return b.AddProduct(x, n, v) })
		check("Divide", new(big.Rat).Quo(rat(x), rat(n)), func(b Bound) float64 { return b.Divide(x, n) })
	}

	for _, b := range []Bound{Estimate, Lower, Upper} {
		if got := b.Divide(b.AddProduct(3, 4, 0.75), 2); got != 3 {
			t.Errorf("bound %d of (3 + 4*0.75) / 2 = %v, want the exact 3", b, got)
		}
		if got := b.Divide(b.AddProduct(3, 4, math.Inf(1)), 2); !math.IsInf(got, 1) {
			t.Errorf("bound %d of an open sum = %v, want +Inf", b, got)
		}
	}
}
