package sketch

import (
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// distributions holds the generators of the test data, keyed by name.
var distributions = map[string]func(*rand.Rand) Number{
	"uniform 1..1000": func(r *rand.Rand) Number { return Int(1 + r.Int64N(1000)) },
	"lognormal":       func(r *rand.Rand) Number { return Int(lognormalValue(r)) },
	"pareto":          func(r *rand.Rand) Number { return Int(int64(100 / math.Pow(1-r.Float64(), 1/1.2))) },
	"normal":          func(r *rand.Rand) Number { return Int(int64(1e6 + 1e5*r.NormFloat64())) },
	"bimodal": func(r *rand.Rand) Number {
		if r.IntN(2) == 0 {
			return Int(int64(200 + 20*r.NormFloat64()))
		}
		return Int(int64(1e6 + 1e4*r.NormFloat64()))
	},
	"full int64":     func(r *rand.Rand) Number { return Int(int64(r.Uint64())) },
	"log uniform":    func(r *rand.Rand) Number { return Int(int64(r.Uint64()) >> r.IntN(64)) },
	"constant":       func(*rand.Rand) Number { return Int(12345) },
	"around zero":    func(r *rand.Rand) Number { return Int(int64(30 * r.NormFloat64())) },
	"negative":       func(r *rand.Rand) Number { return Int(-lognormalValue(r)) },
	"atoms":          func(r *rand.Rand) Number { return Int([]int64{1000, 1003, 30000, 30001, 59999}[r.IntN(5)]) },
	"floats":         func(r *rand.Rand) Number { return finiteNumber(math.Exp(r.NormFloat64())) },
	"rounded floats": func(r *rand.Rand) Number { return finiteNumber(math.Round(math.Exp(r.NormFloat64())*100) / 100) },
	"signed floats":  func(r *rand.Rand) Number { return finiteNumber(r.NormFloat64()) },
	"any float":      func(r *rand.Rand) Number { return finiteNumber(math.Ldexp(r.NormFloat64(), r.IntN(2000)-1000)) },
	"subnormal":      func(r *rand.Rand) Number { return finiteNumber(math.Float64frombits(r.Uint64() >> (12 + r.IntN(52)))) },
	"any number":     randomNumber,
}

// exactQuantile returns the exact q-quantile of sorted values, as NumPy defines it, and the two
// values around it.
func exactQuantile(sorted []Number, q float64) (exact *big.Float, below, above Number) {
	at := float64(float64(len(sorted)-1) * q) // the conversion prevents a fused multiplication below
	k := int(at)
	below, above = sorted[k], sorted[min(k+1, len(sorted)-1)]
	exact = new(big.Float).SetPrec(exactFloatPrecision).SetFloat64(at - float64(k))
	exact.Mul(exact, new(big.Float).SetPrec(exactFloatPrecision).Sub(above.big(), below.big()))
	if at == float64(k) {
		above = below
	}
	return exact.Add(exact, below.big()), below, above
}

// checkEstimate checks that the interval of e contains the exact q-quantile of the sorted values,
// and that its error bound fits the scale of s. It returns the actual relative error.
func checkEstimate(tb rapid.TB, description string, s *Sketch, sorted []Number, q float64, e Estimate) (relative float64) {
	tb.Helper()
	exact, below, above := exactQuantile(sorted, q)
	return checkCertifiedInterval(tb, description, s.Scale(), q, e, exact, below, above)
}

// checkCertifiedInterval checks that the interval of e contains exact, and that its error bound
// fits the given scale. exact lies between the values below and above. It returns the actual
// relative error.
func checkCertifiedInterval(tb rapid.TB, description string, scale int, q float64, e Estimate, exact *big.Float, below, above Number) (relative float64) {
	tb.Helper()
	if e.Empty || exact.Cmp(e.Lower.big()) < 0 || exact.Cmp(e.Upper.big()) > 0 {
		tb.Fatalf("%s: Quantile(%v) = %+v, want it to contain %v", description, q, e, exact)
	}
	if e.Value.less(e.Lower) || e.Upper.less(e.Value) || e.Exact != (e.Lower == e.Upper) {
		tb.Fatalf("%s: Quantile(%v) = %+v: the value is outside its interval", description, q, e)
	}
	if e.Exact {
		return 0
	}
	if exact.Sign() == 0 {
		if !math.IsInf(e.MaxRelativeError, 1) {
			tb.Fatalf("%s: Quantile(%v) = %+v, has a finite relative error although the true value is zero", description, q, e)
		}
		return 0
	}
	d := new(big.Float).SetPrec(exactFloatPrecision).Sub(e.Value.big(), exact)
	relative, _ = d.Quo(d, exact).Float64()
	relative = math.Abs(relative)
	if relative > e.MaxRelativeError {
		tb.Fatalf("%s: Quantile(%v) = %+v is off by %v", description, q, e, relative)
	}
	if bound := relativeBinWidth(scale); below.sign()*above.sign() > 0 && e.MaxRelativeError > bound && !isTinySubnormal(e) {
		tb.Fatalf("%s: Quantile(%v) = %+v, want an error of at most %v at scale %d", description, q, e, bound, scale)
	}
	return relative
}

// relativeBinWidth returns the relative width of a bin at the given scale, with a margin for
// rounding.
func relativeBinWidth(scale int) float64 {
	return (math.Exp2(math.Exp2(-float64(scale)))-1)*(1+1e-9) + 0x1p-50
}

// isTinySubnormal reports whether an estimate is so small that neighbouring float64 values are
// farther apart than a bin is wide.
func isTinySubnormal(e Estimate) bool { return math.Abs(e.Float64()) < 0x1p-1060 }

var quantiles = []float64{0, 0.001, 0.01, 0.05, 0.1, 0.25, 1.0 / 3, 0.5, 0.75, 0.9, 0.95, 0.99, 0.999, 1}

func TestQuantile_IntervalsContainTrueValues(t *testing.T) {
	for name, draw := range distributions {
		for _, n := range []int{1, 2, 3, 10, 100, 1000, 10_000, 100_000} {
			forEachPrecision(func(precision int) {
				if n == 100_000 && precision != DefaultPrecision {
					return // other precisions would take seconds, and cover no further code
				}
				r := rand.New(rand.NewPCG(uint64(n), uint64(precision)))
				var rec Recorder
				ns := make([]Number, n)
				for i := range ns {
					ns[i] = draw(r)
				}
				addTo(t, &rec, ns...)
				s := rec.Drain()
				s.Coarsen(precision)
				slices.SortFunc(ns, Number.Cmp)
				description := fmt.Sprintf("%s, n=%d, precision=%d", name, n, precision)
				last := finiteNumber(-math.MaxFloat64)
				for _, q := range quantiles {
					e := s.Quantile(q)
					checkEstimate(t, description, s, ns, q, e)
					if e.Value.less(last) {
						t.Fatalf("%s: Quantile(%v) = %v, less than %v", description, q, e.Value, last)
					}
					last = e.Value
				}
				checkEstimate(t, description, s, ns, 0.5, s.Median())
			})
		}
	}
}

// The test checks the documented figure: for values of one sign, MaxRelativeError is at most
// 0.543 % at precision 7.
func TestQuantile_ErrorAtDefaultPrecision(t *testing.T) {
	worst := 0.0
	for _, name := range []string{"lognormal", "pareto", "negative", "floats", "rounded floats", "atoms", "bimodal"} {
		for seed := range uint64(20) {
			r := rand.New(rand.NewPCG(seed, 7))
			s := New(DefaultPrecision)
			for range 50 << (seed % 8) {
				addTo(t, s, distributions[name](r))
			}
			for i := range 101 {
				worst = math.Max(worst, s.Quantile(float64(i)/100).MaxRelativeError)
			}
		}
	}
	if worst > 0.00543 || worst < 0.004 {
		t.Errorf("worst claimed error %v, want just below 0.00543", worst)
	}
}

func TestQuantile_Properties(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		ns := genNumbers().Filter(func(ns []Number) bool { return len(ns) > 0 }).Draw(rt, "values")
		s := sketchOfNumbers(rt, rapid.IntRange(MinPrecision, MaxPrecision).Draw(rt, "precision"), ns)
		slices.SortFunc(ns, Number.Cmp)
		last := finiteNumber(-math.MaxFloat64)
		for _, q := range quantiles {
			e := s.Quantile(q)
			checkEstimate(t, "rapid", s, ns, q, e)
			if e.Value.less(last) {
				rt.Fatalf("Quantile(%v) = %v, less than %v", q, e.Value, last)
			}
			last = e.Value
		}
		if s.Quantile(0).Value != ns[0] || s.Quantile(1).Value != ns[len(ns)-1] || s.Quantile(0.5) != s.Median() {
			rt.Fatalf("Quantile(0, 1) = %v, %v, want %v, %v", s.Quantile(0), s.Quantile(1), ns[0], ns[len(ns)-1])
		}
		for _, x := range slices.Concat(ns[:min(len(ns), 20)], []Number{{}, finiteNumber(0.5), Int(math.MinInt64), finiteNumber(math.MaxFloat64)}) {
			checkRank(rt, s, ns, x)
		}
	})
}

func checkRank(tb rapid.TB, s *Sketch, sorted []Number, x Number) {
	tb.Helper()
	want := uint64(0)
	for _, n := range sorted {
		if !x.less(n) {
			want++
		}
	}
	r := s.Rank(x)
	if r.Lower > want || want > r.Upper || r.Value < r.Lower || r.Value > r.Upper {
		tb.Fatalf("Rank(%v) = %+v, want it to contain %d", x, r, want)
	}
}

// Estimates never decrease as the rank advances through a bin with very many values.
func TestQuantile_MonotoneInsideABin(t *testing.T) {
	s := New(8)
	for i := range int64(3) {
		s.AddIntN(1_000_000*(1000+3*i), 1<<40)
	}
	for _, c := range []uint64{3, 1000, 1<<40 - 5} {
		last := 0.0
		for j := range uint64(3000) {
			v := interpolateGeometric(1e9, 1.0027e9, divideTo32BitFraction(c/3+min(j, c/3), c+1))
			if v < last {
				t.Fatalf("count %d: rank %d gives %v, after %v", c, j, v, last)
			}
			last = v
		}
	}
	last := Number{}
	for i := range 2000 {
		e := s.Quantile(0.4 + float64(i)/1e8)
		if e.Value.less(last) {
			t.Fatalf("Quantile falls from %v to %v", last, e.Value)
		}
		last = e.Value
	}
}

// Near the limits of int64, neighbouring float64 values are about a thousand integers apart.
func TestQuantile_MonotoneAtInt64Limits(t *testing.T) {
	f := func(a, b Number) {
		t.Helper()
		s := New(8)
		addTo(t, s, a, b)
		last := s.Quantile(0)
		for _, q := range []float64{1e-300, 1e-20, 1e-3, 0.5, 1 - 1e-3, 1 - 1e-16, 1} {
			e := s.Quantile(q)
			checkEstimate(t, "ends", s, []Number{a, b}, q, e)
			if e.Lower.less(last.Lower) || e.Upper.less(last.Upper) || e.Value.less(last.Value) {
				t.Errorf("of %v and %v, Quantile(%v) = %+v, after %+v", a, b, q, e, last)
			}
			last = e
		}
	}
	f(Int(math.MinInt64+1), Int(math.MinInt64+7))
	f(Int(math.MinInt64+1), Int(0))
	f(Int(0), Int(math.MaxInt64))
	f(Int(math.MaxInt64-1), Int(math.MaxInt64))
	f(Int(math.MaxInt64), finiteNumber(0x1p63))
	f(Int(math.MaxInt64), finiteNumber(0x1p64))
	f(finiteNumber(-0x1p64), Int(math.MinInt64))
}

func TestInterpolateGeometric_MatchesPow(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for range 10000 {
		l := math.Exp(20 * r.NormFloat64())
		u := l * math.Exp(r.Float64()*math.Exp(5*r.NormFloat64()))
		part := math.Floor(r.Float64()*0x1p32) / 0x1p32
		if !isFinite(u / l) {
			continue
		}
		want := l * math.Pow(u/l, part)
		for _, sign := range []float64{1, -1} {
			if got := interpolateGeometric(sign*l, sign*u, part); math.Abs(got/(sign*want)-1) > 1e-11 {
				t.Fatalf("interpolateGeometric(%v, %v, %v) = %v, want %v", sign*l, sign*u, part, got, sign*want)
			}
		}
	}
}

func TestQuantile_PanicsOutsideTheUnitInterval(t *testing.T) {
	s := sketchOf(7, []int64{1})
	for _, q := range []float64{-0.001, 1.001, math.NaN(), math.Inf(1)} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("Quantile(%v) did not panic", q)
				}
			}()
			s.Quantile(q)
		}()
	}
}

func TestMedian_OfHugeCounts(t *testing.T) {
	s := New(7)
	s.AddIntN(3, 1<<61)
	s.AddIntN(9, 1<<61)
	if e := s.Median(); e.Value != Int(6) || !e.Exact {
		t.Errorf("Median() = %+v, want 6", e)
	}
	if e := s.Quantile(0.75); e.Value != Int(9) || !e.Exact {
		t.Errorf("Quantile(0.75) = %+v, want 9", e)
	}
}
