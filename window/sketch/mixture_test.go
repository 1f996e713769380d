package sketch

import (
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testenv/dataset"
)

// weighedValue is a run of equal values of one part. Weights are integers: the
// numerators over a denominator that is common to all parts.
type weighedValue struct {
	Number
	count  int64
	weight *big.Int // of one value
	upTo   *big.Int // of all values up to the end of the run
}

// weighedValues returns the sorted values of a mixture.
func weighedValues(parts [][]Number, weights []uint64) (all []weighedValue) {
	denominator := big.NewInt(1) // the least common multiple of the sizes
	for _, ns := range parts {
		size := big.NewInt(int64(len(ns)))
		denominator.Mul(denominator, size.Quo(size, new(big.Int).GCD(nil, nil, denominator, size)))
	}
	for i, ns := range parts {
		each := new(big.Int).SetUint64(weights[i])
		each.Mul(each, denominator).Quo(each, big.NewInt(int64(len(ns))))
		for _, run := range runsOf(slices.SortedFunc(slices.Values(ns), Number.Cmp)) {
			all = append(all, weighedValue{Number: run.value, count: run.count, weight: each})
		}
	}
	slices.SortFunc(all, func(a, b weighedValue) int { return a.Cmp(b.Number) })
	before := new(big.Int)
	for i, v := range all {
		upTo := big.NewInt(v.count)
		upTo.Mul(upTo, v.weight).Add(upTo, before)
		all[i].upTo, before = upTo, upTo
	}
	return all
}

// weighedTruth is the exact q-quantile, by definition: the values around it, which
// are one unless exactly the part q lies below.
func weighedTruth(all []weighedValue, q *big.Rat) (below, above Number) {
	last := len(all) - 1
	i, exact := slices.BinarySearchFunc(all[:last], q, func(v weighedValue, q *big.Rat) int {
		return new(big.Rat).SetFrac(v.upTo, all[last].upTo).Cmp(q)
	})
	if exact {
		return all[i].Number, all[i+1].Number
	}
	return all[i].Number, all[i].Number
}

func middleOf(a, b Number) *big.Float {
	z := new(big.Float).SetPrec(exactFloatPrecision).Add(a.big(), b.big())
	return z.Quo(z, big.NewFloat(2))
}

// checkMixture compares a mixture with the sorted values.
func checkMixture(tb rapid.TB, what string, precision int, parts [][]Number, weights []uint64, qs []float64) {
	tb.Helper()
	sketches := make([]*Sketch, len(parts))
	pooled := New(precision)
	for i, ns := range parts {
		sketches[i] = sketchOfNumbers(tb, precision, ns)
		pooled.Merge(sketches[i])
	}
	m, all := NewMixture(precision, sketches, weights), weighedValues(parts, weights)
	even := !slices.ContainsFunc(all, func(v weighedValue) bool { return v.weight.Cmp(all[0].weight) != 0 })
	last := finiteNumber(-math.MaxFloat64)
	for _, q := range qs {
		e, nearest := m.Quantile(q), m.NearestRank(q)
		if even && (e != pooled.Quantile(q) || nearest != pooled.NearestRank(q)) {
			tb.Fatalf("%s: of equal weights, Quantile(%v) = %+v, nearest %+v; pooled they are %+v and %+v", what, q, e, nearest, pooled.Quantile(q), pooled.NearestRank(q))
		}
		part, _ := new(big.Rat).SetString(fmt.Sprint(q))
		below, above := weighedTruth(all, part)
		if !even || q == 0.5 {
			checkCertificate(tb, what, pooled.Scale(), q, e, middleOf(below, above), below, above)
		}
		checkCertificate(tb, what+", nearest rank", pooled.Scale(), q, nearest, below.big(), below, below)
		if e.Value.less(last) {
			tb.Fatalf("%s: Quantile(%v) = %v, less than %v", what, q, e.Value, last)
		}
		last = e.Value
	}
	whole := uint64(0)
	for _, w := range weights {
		whole += w
	}
	for _, more := range []uint64{0, 1, whole / 3, whole - 1} {
		checkBeside(tb, m, all, whole, min(more, whole-1))
	}
}

// checkBeside compares the interval of the median beside further parts with what the
// sorted values say if all of those are below, and if all are above.
func checkBeside(tb rapid.TB, m *Mixture, all []weighedValue, whole, weight uint64) {
	tb.Helper()
	at := func(w uint64) (below, above Number) {
		return weighedTruth(all, big.NewRat(int64(w), int64(2*whole)))
	}
	lower, upper := m.MedianBeside(weight)
	below, above := at(whole - weight)
	if low := middleOf(below, above); low.Cmp(lower.big()) < 0 {
		tb.Fatalf("MedianBeside(%d) of %d begins with %v, above %v", weight, whole, lower, low)
	}
	below, above = at(whole + weight)
	if high := middleOf(below, above); high.Cmp(upper.big()) > 0 {
		tb.Fatalf("MedianBeside(%d) of %d ends with %v, below %v", weight, whole, upper, high)
	}
	if e := m.quantile(big.NewRat(1, 2)); weight == 0 && (e.Lower != lower || e.Upper != upper) {
		tb.Fatalf("MedianBeside(0) = %v, %v, want those of %+v", lower, upper, e)
	}
}

// Few values in each part, and parts a second time turned about, make ties at every
// quantile that is asked for.
func TestMixture_HoldsTheTruth(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := numbers().Filter(func(ns []Number) bool { return len(ns) > 0 }).Draw(t, "values")
		parts := make([][]Number, rapid.IntRange(1, 12).Draw(t, "parts"))
		weights := make([]uint64, len(parts))
		heaviest := rapid.SampledFrom([]uint64{1, 3, 80_000_000}).Draw(t, "heaviest")
		for i := range parts {
			size := rapid.SampledFrom([]int{1, 2, 3, 4, 5, 10, 60}).Draw(t, "size")
			for range size {
				parts[i] = append(parts[i], all[rapid.IntRange(0, len(all)-1).Draw(t, "value")])
			}
			weights[i] = rapid.Uint64Range(1, heaviest).Draw(t, "weight")
		}
		precision := rapid.IntRange(MinPrecision, MaxPrecision).Draw(t, "precision")
		checkMixture(t, "rapid", precision, parts, weights, []float64{0, 1e-300, 0.01, 0.1, 0.2, 0.25, 0.3, 1.0 / 3, 0.4, 0.5, 0.6, 0.7, 0.75, 0.8, 0.9, 0.99, 1})
	})
}

func TestMixture_Named(t *testing.T) {
	f := func(want float64, parts ...[]int64) {
		t.Helper()
		var sketches []*Sketch
		for _, vs := range parts {
			sketches = append(sketches, sketchOf(DefaultPrecision, vs))
		}
		for range 2 {
			e := NewMixture(DefaultPrecision, sketches, slices.Repeat([]uint64{1}, len(parts))).Quantile(0.5)
			if e.Float64() != want || !e.Exact {
				t.Errorf("the median of %v, one vote each, is %+v, want %v", parts, e, want)
			}
			slices.Reverse(sketches)
		}
	}
	f(50.5, []int64{1}, []int64{100})
	f(50.5, []int64{1, 1, 1}, []int64{100, 100})
	f(100, []int64{1, 1, 1, 1}, []int64{100}, []int64{100})
	f(-3, []int64{-3}, []int64{-3, -3}, []int64{0, 0, 0, 0, 0})
	f(0, []int64{-50, 50}, []int64{0, 0, 0})
	f(2, []int64{1, 2, 3}, []int64{2, 3, 3, 3, 1, 1}) // 2/3 of the votes up to 1, 7/6 up to 2
	f(2.5, []int64{1, 2, 3, 4}, []int64{2, 3})
	f(100_002, []int64{100_000, 100_001, 100_002}, []int64{100_002}, []int64{100_002}) // of one bin
	f(100_000, []int64{100_000, 100_001, 100_002}, []int64{100_000}, []int64{100_000})
}

// One value of 2^61 more or less moves the median, where a float64 or 62 bits see a
// tie.
func TestMixture_CountsEveryValueOfHugeCounts(t *testing.T) {
	const half = 1 << 59
	f := func(ones, fives uint64, want float64) {
		t.Helper()
		a, b := New(7), New(7)
		a.AddIntN(1, half)
		a.AddIntN(5, half+1)
		b.AddIntN(1, ones)
		b.AddIntN(5, fives)
		if e := NewMixture(7, []*Sketch{a, b}, []uint64{1, 1}).Quantile(0.5); e.Float64() != want || !e.Exact {
			t.Errorf("with %d ones and %d fives the median is %+v, want %v", ones, fives, e, want)
		}
	}
	f(half+1, half, 3)
	f(2*half+2, 2*half, 3)
	f(2*half+1, 2*half+1, 5)
	f(2*half+3, 2*half-1, 1)
}

// Denominators without a common factor: what is added up exactly is long.
func TestMixture_ManyDenominators(t *testing.T) {
	var parts []*Sketch
	var weights []uint64
	for i := range uint64(2000) {
		low, high := New(7), New(7)
		low.AddIntN(1, i+1)
		low.AddIntN(9, 100_003+i*i)
		high.AddIntN(9, i+1)
		high.AddIntN(1, 100_003+i*i)
		parts, weights = append(parts, low, high), append(weights, 1, 1)
	}
	if e := NewMixture(7, parts, weights).Quantile(0.5); e.Float64() != 5 || !e.Exact {
		t.Errorf("median of parts that mirror each other = %+v, want 5", e)
	}
	parts[77].AddInt(9)
	if e := NewMixture(7, parts, weights).Quantile(0.5); e.Float64() != 9 {
		t.Errorf("with one 9 more the median is %+v, want 9", e)
	}
}

// Parts that know no extremes, and such with a coarser scale, are as certain.
func TestMixture_OfAnyParts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		precision := rapid.IntRange(MinPrecision, MaxPrecision).Draw(t, "precision")
		var parts []*Sketch
		var weights []uint64
		for range rapid.IntRange(1, 6).Draw(t, "parts") {
			if p := drawPart(t, precision); !p.Empty() {
				parts, weights = append(parts, p), append(weights, rapid.Uint64Range(1, 4).Draw(t, "weight"))
			}
		}
		if len(parts) == 0 {
			return
		}
		m := NewMixture(precision, parts, weights)
		last := m.Quantile(0)
		for _, q := range quantiles {
			e := m.Quantile(q)
			if e.Value.less(last.Value) || e.Lower.less(last.Lower) || e.Upper.less(last.Upper) {
				t.Fatalf("Quantile(%v) = %+v, after %+v", q, e, last)
			}
			if e.Lower.less(m.Pooled().Min()) || m.Pooled().Max().less(e.Upper) {
				t.Fatalf("Quantile(%v) = %+v, outside [%v, %v]", q, e, m.Pooled().Min(), m.Pooled().Max())
			}
			last = e
		}
	})
}

// TestRealData_Mixture asks for the medians of the real data with one vote per node,
// and with uneven weights, over all of a file and over random windows.
func TestRealData_Mixture(t *testing.T) {
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		all := observationsOf(set)
		if !testing.Short() {
			checkVotes(t, "all", all)
		}
		random := rand.New(rand.NewPCG(uint64(len(all)), 2))
		for i := range 8 {
			from := random.IntN(len(all))
			checkVotes(t, fmt.Sprintf("window %d", i), all[from:min(len(all), from+1+random.IntN(2000))])
		}
	})
}

func checkVotes(t *testing.T, what string, all []observation) {
	t.Helper()
	byNode := map[string][]Number{}
	for _, o := range all {
		byNode[o.node] = append(byNode[o.node], o.value)
	}
	var parts [][]Number
	var ones, uneven []uint64
	for _, ns := range byNode {
		parts, ones, uneven = append(parts, ns), append(ones, 1), append(uneven, uint64(1+len(ns)%7))
	}
	checkMixture(t, what+", one vote", DefaultPrecision, parts, ones, quantiles)
	checkMixture(t, what+", uneven", DefaultPrecision, parts, uneven, quantiles)
}

// The cost of a median with one vote per node.
func BenchmarkMixture(b *testing.B) {
	for _, nodes := range []int{100, 1000, 10_000} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			parts := make([]*Sketch, nodes)
			for i, bytes := range encoded(DefaultPrecision, nodes, 1000) {
				parts[i] = new(Sketch)
				if err := parts[i].UnmarshalBinary(bytes); err != nil {
					b.Fatal(err)
				}
			}
			parts[0].AddInt(1) // else all weigh the same
			weights := slices.Repeat([]uint64{1}, nodes)
			for b.Loop() {
				NewMixture(DefaultPrecision, parts, weights).Quantile(0.5)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(nodes), "ns/node")
		})
	}
}
