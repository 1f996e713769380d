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

// referenceSum returns the exact sum of the sorted values, each multiplied by its weight. It
// multiplies once for each run of equal values.
func referenceSum(sorted []Number, weights []int64) *big.Float {
	z, product := new(big.Float).SetPrec(exactFloatPrecision), new(big.Float).SetPrec(exactFloatPrecision)
	var factor big.Float
	run := int64(0)
	for i, w := range weights {
		run += w
		if run != 0 && (i+1 == len(weights) || sorted[i+1] != sorted[i]) {
			z.Add(z, product.Mul(sorted[i].big(), factor.SetInt64(run)))
			run = 0
		}
	}
	return z
}

// checkMeasure checks that the interval and the error bound of m hold for the true value
// numerator/denominator.
func checkMeasure(tb rapid.TB, description string, m Measure, numerator *big.Float, denominator *big.Int) {
	tb.Helper()
	times := func(r Real) *big.Float {
		return new(big.Float).SetPrec(exactFloatPrecision).Mul(r.exactFloat(), new(big.Float).SetInt(denominator))
	}
	if m.Empty || m.Lower.Infinite() >= 0 && (m.Lower.Infinite() > 0 || times(m.Lower).Cmp(numerator) > 0) ||
		m.Upper.Infinite() <= 0 && (m.Upper.Infinite() < 0 || times(m.Upper).Cmp(numerator) < 0) {
		tb.Fatalf("%s = %+v, want it to contain %v / %v", description, m, numerator, denominator)
	}
	if m.Value.Cmp(m.Lower) < 0 || m.Upper.Cmp(m.Value) < 0 || m.Value.Infinite() != 0 || m.Exact != (m.Lower == m.Upper) {
		tb.Fatalf("%s = %+v: the value is outside its interval", description, m)
	}
	if m.Exact || math.IsInf(m.MaxRelativeError, 1) {
		return
	}
	// Check the relative error without dividing: |value·denominator - numerator| ≤
	// MaxRelativeError·|numerator|.
	off := times(m.Value)
	off.Sub(off, numerator).Abs(off)
	most := new(big.Float).SetPrec(exactFloatPrecision).SetFloat64(m.MaxRelativeError)
	if off.Cmp(most.Mul(most, numerator).Abs(most)) > 0 {
		tb.Fatalf("%s = %+v differs by more than MaxRelativeError from %v / %v", description, m, numerator, denominator)
	}
}

// trimmedWeights returns, in billionths, the fraction of each of n sorted values that lies between
// the quantiles from and to.
func trimmedWeights(n int, from, to Billionths) []int64 {
	weights := make([]int64, n)
	for i := range weights {
		low := max(int64(i)*int64(Whole), int64(n)*int64(from))
		high := min(int64(i+1)*int64(Whole), int64(n)*int64(to))
		weights[i] = max(0, high-low)
	}
	return weights
}

// winsorised returns a copy of the sorted values, with the values outside the quantiles from and to
// replaced by the nearest value inside.
func winsorised(sorted []Number, from, to Billionths) []Number {
	n := big.NewInt(int64(len(sorted)))
	part := func(b Billionths) int {
		z := new(big.Int).Mul(n, big.NewInt(int64(b)))
		return int(z.Quo(z, big.NewInt(int64(Whole))).Int64())
	}
	out := slices.Clone(sorted)
	low, high := part(from), part(Whole-to)
	for i := range low {
		out[i] = sorted[low]
	}
	for i := range high {
		out[len(out)-1-i] = sorted[len(out)-1-high]
	}
	return out
}

func unitWeights(n int) []int64 { return slices.Repeat([]int64{1}, n) }

// checkMeans compares the sum, the means and the quantile ranges of a profile with the exact
// results from the sorted values.
func checkMeans(tb rapid.TB, description string, p *Profile, sorted []Number, parts [][2]Billionths) {
	tb.Helper()
	n := big.NewInt(int64(len(sorted)))
	all := referenceSum(sorted, unitWeights(len(sorted)))
	checkMeasure(tb, description+": Sum", p.Sum(), all, big.NewInt(1))
	checkMeasure(tb, description+": Mean", p.Mean(), all, n)
	for _, ab := range parts {
		from, to := ab[0], ab[1]
		of := fmt.Sprintf("%s: of %v to %v", description, from, to)
		checkMeasure(tb, of+" Trimmed", p.Trimmed(from, to), referenceSum(sorted, trimmedWeights(len(sorted), from, to)),
			new(big.Int).Mul(n, big.NewInt(int64(to-from))))
		checkMeasure(tb, of+" Winsorised", p.Winsorised(from, to), referenceSum(winsorised(sorted, from, to), unitWeights(len(sorted))), n)
	}
	for _, ab := range [][2]float64{{0.25, 0.75}, {0, 1}, {0.1, 0.9}, {0.5, 0.5}} {
		low, _, _ := exactQuantile(sorted, ab[0])
		high, _, _ := exactQuantile(sorted, ab[1])
		checkMeasure(tb, fmt.Sprintf("%s: Range%v", description, ab), p.Range(ab[0], ab[1]), high.Sub(high, low), big.NewInt(1))
	}
}

// If only a thousandth of the values is trimmed, the interval reflects only the uncertainty of those values.
func TestTrimmed_UsesTheExactSum(t *testing.T) {
	p := sketchOf(7, lognormal(1, 100_000)).Profile()
	if m := p.Trimmed(Whole/1000, Whole); m.MaxRelativeError > 1e-6 {
		t.Errorf("Trimmed(0.001, 1) = %+v", m)
	}
	if m := p.Winsorised(Whole/1000, Whole-Whole/1000); m.MaxRelativeError > 3e-4 {
		t.Errorf("Winsorised(0.001, 0.999) = %+v", m)
	}
	if m := p.Trimmed(0, Whole); m != p.Mean() || m.MaxRelativeError > 0x1p-50 {
		t.Errorf("Trimmed(0, 1) = %+v, want the mean %+v", m, p.Mean())
	}
}

func TestMeans_ExtremeValues(t *testing.T) {
	f := func(description string, m Measure, lower, upper string) {
		t.Helper()
		if m.Lower.String() != lower || m.Upper.String() != upper || m.Exact != (lower == upper) {
			t.Errorf("%s = [%v, %v], exact %v, want [%s, %s]", description, m.Lower, m.Upper, m.Exact, lower, upper)
		}
	}
	ints := New(7)
	ints.AddIntN(math.MinInt64, 1<<61)
	ints.AddIntN(math.MaxInt64, 1<<61)
	p := ints.Profile()
	f("Sum", p.Sum(), "-2305843009213693952", "-2305843009213693952")
	f("Mean", p.Mean(), "-0.5", "-0.5")
	f("Range", p.Range(0, 1), "18446744073709551615", "18446744073709551615")
	one := New(7)
	one.AddIntN(math.MinInt64, 1<<62)
	f("Sum", one.Profile().Sum(), "-42535295865117307932921825928971026432", "-42535295865117307932921825928971026432")
	f("Trimmed", one.Profile().Trimmed(1, 2), "-9223372036854775808", "-9223372036854775808")
	f("Winsorised", one.Profile().Winsorised(1, 2), "-9223372036854775808", "-9223372036854775808")
	floats := New(7)
	for range 3 {
		addTo(t, floats, finiteNumber(math.MaxFloat64))
	}
	p = floats.Profile()
	f("Sum", p.Sum(), "1.7976931348623157e+308", "inf")
	f("Mean", p.Mean(), "1.7976931348623157e+308", "1.7976931348623157e+308")
	addTo(t, floats, finiteNumber(-math.MaxFloat64))
	f("Sum", floats.Profile().Sum(), "1.7976931348623157e+308", "inf")
	f("Range", floats.Profile().Range(0, 1), "1.7976931348623157e+308", "inf")
	least := New(7)
	addTo(t, least, finiteNumber(5e-324), Number{}, Number{})
	f("Mean", least.Profile().Mean(), "0", "5e-324")
	tenth := New(7)
	for i := range int64(10) {
		tenth.AddInt(i)
	}
	f("Trimmed", tenth.Profile().Trimmed(Whole/10, Whole-Whole/10), "4.5", "4.5")
	if m := New(7).Profile().Mean(); !m.Empty {
		t.Errorf("the mean of an empty sketch = %+v", m)
	}
}

// For integers, the exact sum is known. Replacing the lowest values can only raise that sum, and
// replacing the highest can only lower it.
func TestWinsorised_IsBoundedByTheMean(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s, r := New(5), rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		for range rapid.IntRange(1, 1000).Draw(t, "n") {
			s.AddInt(r.Int64N(2_000_000) - 1_000_000)
		}
		part := Billionths(r.Uint32N(uint32(Whole / 50))) // replace so few values that they share a bin
		p := s.Profile()
		if m := p.Winsorised(part, Whole); m.Lower.Cmp(p.Mean().Lower) < 0 {
			t.Fatalf("Winsorised(%v, 1) = %+v, less than the mean %+v", part, m, p.Mean())
		}
		if m := p.Winsorised(0, Whole-part); m.Upper.Cmp(p.Mean().Upper) > 0 {
			t.Fatalf("Winsorised(0, 1-%v) = %+v, more than the mean %+v", part, m, p.Mean())
		}
	})
}
