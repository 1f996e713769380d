package sketch

import (
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// checkCounts compares the counts up to and between the edges, and their histogram, with the exact
// counts from the sorted values.
func checkCounts(tb rapid.TB, description string, p *Profile, sorted, edges []Number) {
	tb.Helper()
	runs := runsOf(sorted)
	holds := func(name string, r Ranks, match func(Number) bool) {
		tb.Helper()
		want := uint64(0)
		for _, run := range runs {
			if match(run.value) {
				want += uint64(run.count)
			}
		}
		if r.Lower > want || want > r.Upper || r.Value < r.Lower || r.Value > r.Upper {
			tb.Fatalf("%s: %s = %+v, want it to contain %d", description, name, r, want)
		}
	}
	for i, x := range edges {
		holds(fmt.Sprintf("AtMost(%v)", x), p.AtMost(x.Real()), func(n Number) bool { return n.Cmp(x) <= 0 })
		holds(fmt.Sprintf("Below(%v)", x), p.Below(x.Real()), func(n Number) bool { return n.Cmp(x) < 0 })
		to := edges[min(i+1, len(edges)-1)]
		for _, open := range []int{0, 1, 2, 3} {
			r := p.Between(x.Real(), to.Real(), open&1 != 0, open&2 != 0)
			holds(fmt.Sprintf("Between(%v, %v, %b)", x, to, open), r, func(n Number) bool {
				return (n.Cmp(x) > 0 || open&1 == 0 && n == x) && (n.Cmp(to) < 0 || open&2 == 0 && n == to)
			})
		}
	}
	n := uint64(len(sorted))
	for _, r := range []Ranks{p.AtMost(Inf(1)), p.Below(Inf(1)), p.Between(Inf(-1), Inf(1), false, false)} {
		if r != (Ranks{n, n, n}) {
			tb.Fatalf("%s: below infinity %+v, want all %d", description, r, n)
		}
	}
	for _, r := range []Ranks{p.AtMost(Inf(-1)), p.Below(Inf(-1))} {
		if r != (Ranks{}) {
			tb.Fatalf("%s: below -infinity %+v, want none", description, r)
		}
	}
	checkHistogram(tb, description, p.Histogram(edges), n)
}

func checkHistogram(tb rapid.TB, description string, h Histogram, n uint64) {
	tb.Helper()
	total, before := uint64(0), Ranks{}
	for i, r := range h.Counts {
		total += r.Value
		if r.Value < r.Lower || r.Value > r.Upper {
			tb.Fatalf("%s: bin %d has %+v", description, i, r)
		}
		if i == len(h.Edges) {
			break
		}
		if total != h.Below[i].Value || h.Below[i].Lower < before.Lower || h.Below[i].Upper < before.Upper {
			tb.Fatalf("%s: edge %d has %+v, after %+v and %d values", description, i, h.Below[i], before, total)
		}
		before = h.Below[i]
	}
	if total != n {
		tb.Fatalf("%s: the histogram counts %d values, want %d", description, total, n)
	}
}

func TestProfile_IntervalsContainTrueValues(t *testing.T) {
	a := NewAccumulator(7)
	rapid.Check(t, func(rt *rapid.T) {
		ns := genNumbers().Filter(func(ns []Number) bool { return len(ns) > 0 }).Draw(rt, "values")
		precision := rapid.IntRange(MinPrecision, MaxPrecision).Draw(rt, "precision")
		s := sketchOfNumbers(rt, precision, ns)
		p := s.Profile()
		a.Reset(precision)
		a.Merge(s)
		if q := a.Profile(); !slices.Equal(p.intervals, q.intervals) || p.Sum() != q.Sum() || p.Range(0.25, 0.75) != q.Range(0.25, 0.75) {
			rt.Fatalf("of the accumulator: %+v, want %+v", q, p)
		}
		slices.SortFunc(ns, Number.Cmp)
		from := Billionths(rapid.Uint32Range(0, uint32(Whole)-1).Draw(rt, "from"))
		to := Billionths(rapid.Uint32Range(uint32(from)+1, uint32(Whole)).Draw(rt, "to"))
		checkMeans(rt, "rapid", p, ns, [][2]Billionths{{0, Whole}, {from, to}, {Whole / 4, Whole - Whole/4}, {Whole / 10, Whole - Whole/10}, {0, 1}, {Whole - 1, Whole}})
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(rt, "edges"), 0))
		edges := []Number{{}, Int(math.MinInt64), Int(math.MaxInt64), finiteNumber(math.MaxFloat64), finiteNumber(0.5)}
		for range 20 {
			n := ns[r.IntN(len(ns))]
			edges = append(edges, randomNumber(r), n)
			if beside := n.Float64() + 0.125; isFinite(beside) {
				edges = append(edges, finiteNumber(beside))
			}
		}
		slices.SortFunc(edges, Number.Cmp)
		checkCounts(rt, "rapid", p, ns, slices.Compact(edges))
		q := rapid.OneOf(rapid.Float64Range(0, 1), rapid.SampledFrom(quantiles)).Draw(rt, "q")
		checkNearestRank(rt, s, ns, q)
		if s.NearestRank(q) != a.NearestRank(q) {
			rt.Fatalf("NearestRank(%v) of the accumulator = %+v, want %+v", q, a.NearestRank(q), s.NearestRank(q))
		}
	})
}

// A sketch of integers estimates no values strictly between two consecutive integers.
func TestProfile_NoValuesBetweenConsecutiveIntegers(t *testing.T) {
	for precision := MinPrecision; precision <= MaxPrecision; precision++ {
		s := New(precision)
		for i := int64(-1000); i <= 1000; i++ {
			s.AddInt(i)
			s.AddInt(i)
		}
		p := s.Profile()
		for i := int64(-1000); i < 1000; i++ {
			at, next := Int(i).Real(), Int(i+1).Real()
			for _, part := range []float64{0.125, 0.5, 0.875} {
				x := finiteNumber(float64(i) + part).Real()
				if a, b, c := p.AtMost(at), p.Below(x), p.AtMost(x); a.Value != b.Value || b.Value != c.Value {
					t.Fatalf("precision %d: at most %d are %d, below %v %d, at most there %d, want the same", precision, i, a.Value, x, b.Value, c.Value)
				}
				if a, b := p.Between(at, x, true, true), p.Between(x, next, true, true); a.Value != 0 || b.Value != 0 {
					t.Fatalf("precision %d: %+v and %+v values beside %v, want 0", precision, a, b, x)
				}
			}
		}
	}
}

func checkNearestRank(tb rapid.TB, s *Sketch, sorted []Number, q float64) {
	tb.Helper()
	at, _ := new(big.Rat).SetString(fmt.Sprint(q))
	at.Mul(at, big.NewRat(int64(len(sorted)), 1))
	rank := new(big.Int).Add(at.Num(), new(big.Int).Sub(at.Denom(), big.NewInt(1)))
	rank.Quo(rank, at.Denom())
	want := sorted[max(0, rank.Int64()-1)]
	if e := s.NearestRank(q); want.less(e.Lower) || e.Upper.less(want) || e.Value.less(e.Lower) || e.Upper.less(e.Value) {
		tb.Fatalf("NearestRank(%v) of %d values = %+v, want it to contain %v", q, len(sorted), e, want)
	}
}

func TestProfile_IsTightOverDistributions(t *testing.T) {
	testenv.Long(t)
	parts := [][2]Billionths{{0, Whole}, {Whole / 4, Whole - Whole/4}, {Whole / 10, Whole - Whole/10}, {Whole / 100, Whole}, {0, Whole - Whole/100}}
	for name, draw := range distributions {
		for _, n := range []int{1, 2, 3, 10, 1000, 10_000} {
			r := rand.New(rand.NewPCG(uint64(n), 3))
			ns := make([]Number, n)
			for i := range ns {
				ns[i] = draw(r)
			}
			s := sketchOfNumbers(t, DefaultPrecision, ns)
			slices.SortFunc(ns, Number.Cmp)
			description, p := fmt.Sprintf("%s, n=%d", name, n), s.Profile()
			checkMeans(t, description, p, ns, parts)
			edges := slices.Compact(slices.Clone(ns[:min(n, 50)]))
			checkCounts(t, description, p, ns, edges)
			for _, q := range quantiles {
				checkNearestRank(t, s, ns, q)
			}
			if ns[0].sign()*ns[n-1].sign() <= 0 || name == "subnormal" || name == "any float" {
				// no relative bound applies to mixed signs, or to intervals whose midpoint is not a
				// float64
				continue
			}
			for _, ab := range parts {
				for _, m := range []Measure{p.Trimmed(ab[0], ab[1]), p.Winsorised(ab[0], ab[1])} {
					if m.MaxRelativeError > relativeBinWidth(s.Scale())/2 {
						t.Errorf("%s: of %v: %+v, want an error of at most %v", description, ab, m, relativeBinWidth(s.Scale())/2)
					}
				}
			}
		}
	}
}

// If the minimum and maximum are only bounds, no value is known exactly.
func TestProfile_InexactExtremes(t *testing.T) {
	s := New(7)
	s.hasFloats, s.inexactExtremes = true, true
	s.addNumber(Int(1), 1)
	s.addNumber(Int(1000), 5)
	s.min, s.max = Int(0), Int(2000)
	p := s.Profile()
	if r := p.AtMost(Int(999).Real()); r.Lower != 1 || r.Upper != 6 {
		t.Errorf("AtMost(999) = %+v, want 1 to 6", r)
	}
	if m := p.Sum(); m.Exact || m.Lower.Float64() > 5001 || m.Upper.Float64() < 5001 {
		t.Errorf("Sum = %+v, want an interval around 5001", m)
	}
}

func TestBillionths_RoundTrip(t *testing.T) {
	f := func(s string, want Billionths) {
		t.Helper()
		b, err := ParseBillionths(s)
		if err != nil || b != want {
			t.Errorf("ParseBillionths(%q) = %d, %v, want %d", s, b, err, want)
		}
		if back, err := ParseBillionths(b.String()); err != nil || back != b {
			t.Errorf("%d is written %q", b, b)
		}
	}
	f("0", 0)
	f("1", Whole)
	f("1.0", Whole)
	f(".5", Whole/2)
	f("0.1", Whole/10)
	f("0.000000001", 1)
	f("0.999999999", Whole-1)
	for _, bad := range []string{"", ".", "1.000000001", "2", "9.999999999", "-0.1", "+0.1", "0.0000000001", "1e-1", "10", "0..1", "nan"} {
		if b, err := ParseBillionths(bad); err == nil {
			t.Errorf("ParseBillionths(%q) = %d, want an error", bad, b)
		}
	}
}

func TestProfile_PanicsOnInvalidArguments(t *testing.T) {
	p := sketchOf(7, []int64{1, 2}).Profile()
	for name, f := range map[string]func(){
		"Trimmed":     func() { p.Trimmed(5, 5) },
		"Winsorised":  func() { p.Winsorised(0, Whole+1) },
		"Range":       func() { p.Range(0.5, 0.4) },
		"Histogram":   func() { p.Histogram([]Number{Int(1), Int(1)}) },
		"NearestRank": func() { sketchOf(7, []int64{1}).NearestRank(math.NaN()) },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s did not panic", name)
				}
			}()
			f()
		}()
	}
}

// The test moves every value except the minimum and maximum to the lowest, and then to the highest,
// number in its bin. Both sets of values give the same sketch, so certified bounds cannot be
// narrower than their results. The profile's bounds must equal those results.
func TestProfile_BoundsAreTight(t *testing.T) {
	for name, draw := range distributions {
		r := rand.New(rand.NewPCG(11, 11))
		s := New(6)
		addTo(t, s, finiteNumber(0.5))
		for range 500 {
			addTo(t, s, draw(r))
		}
		var low, high []Number
		for b := range s.Bins() {
			low = append(low, slices.Repeat([]Number{b.Lower}, int(b.Count))...)
			high = append(high, slices.Repeat([]Number{b.Upper}, int(b.Count))...)
		}
		n := len(low)
		low[n-1], high[0] = s.Max(), s.Min()
		slices.SortFunc(low, Number.Cmp)
		slices.SortFunc(high, Number.Cmp)
		p := s.Profile()
		for _, x := range slices.Concat(low, high) {
			count := func(sorted []Number, most int) (c uint64) {
				for _, v := range sorted {
					if v.Cmp(x) <= most {
						c++
					}
				}
				return c
			}
			if got, lower, upper := p.AtMost(x.Real()), count(high, 0), count(low, 0); got.Lower != lower || got.Upper != upper {
				t.Fatalf("%s: AtMost(%v) = %+v, want %d to %d", name, x, got, lower, upper)
			}
			if got, lower, upper := p.Below(x.Real()), count(high, -1), count(low, -1); got.Lower != lower || got.Upper != upper {
				t.Fatalf("%s: Below(%v) = %+v, want %d to %d", name, x, got, lower, upper)
			}
		}
		closest := func(m Measure, description string, numerators [2]*big.Float, denominator *big.Int) {
			t.Helper()
			for i, end := range []Real{m.Lower, m.Upper} {
				numerator, _ := numerators[i].Int(nil)
				exponent := 0
				if !numerators[i].IsInt() {
					var mantissa big.Float
					exponent = numerators[i].MantExp(&mantissa) - exactFloatPrecision
					numerator, _ = mantissa.SetMantExp(&mantissa, exactFloatPrecision).Int(nil)
				}
				down, up := quotient(numerator, exponent, denominator)
				if want := [2]Real{down, up}[i]; end != want {
					t.Errorf("%s: %s = [%v, %v], want end %d to be %v", name, description, m.Lower, m.Upper, i, want)
				}
			}
		}
		all := big.NewInt(int64(n))
		closest(p.Mean(), "Mean", [2]*big.Float{referenceSum(low, unitWeights(n)), referenceSum(high, unitWeights(n))}, all)
		from, to := Whole/7, Whole-Whole/5
		weights := trimmedWeights(n, from, to)
		closest(p.Trimmed(from, to), "Trimmed", [2]*big.Float{referenceSum(low, weights), referenceSum(high, weights)}, new(big.Int).Mul(all, big.NewInt(int64(to-from))))
		closest(p.Winsorised(from, to), "Winsorised", [2]*big.Float{referenceSum(winsorised(low, from, to), unitWeights(n)), referenceSum(winsorised(high, from, to), unitWeights(n))}, all)
	}
}
