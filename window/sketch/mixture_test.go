package sketch

import (
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
)

// weightedValue is a run of equal values of one sketch in a mixture. Weights are integers: the
// numerators over a denominator that is common to all sketches.
type weightedValue struct {
	Number
	count  int64
	weight *big.Int // weight of one value
	upTo   *big.Int // total weight of all values up to the end of this run
}

// weightedValues returns the sorted values of a mixture, with their exact weights.
func weightedValues(parts [][]Number, weights []uint64) (all []weightedValue) {
	denominator := big.NewInt(1) // becomes the least common multiple of the sketches' counts
	for _, ns := range parts {
		size := big.NewInt(int64(len(ns)))
		denominator.Mul(denominator, size.Quo(size, new(big.Int).GCD(nil, nil, denominator, size)))
	}
	for i, ns := range parts {
		each := new(big.Int).SetUint64(weights[i])
		each.Mul(each, denominator).Quo(each, big.NewInt(int64(len(ns))))
		for _, run := range runsOf(slices.SortedFunc(slices.Values(ns), Number.Cmp)) {
			all = append(all, weightedValue{Number: run.value, count: run.count, weight: each})
		}
	}
	slices.SortFunc(all, func(a, b weightedValue) int { return a.Cmp(b.Number) })
	before := new(big.Int)
	for i, v := range all {
		upTo := big.NewInt(v.count)
		upTo.Mul(upTo, v.weight).Add(upTo, before)
		all[i].upTo, before = upTo, upTo
	}
	return all
}

// exactWeightedQuantile returns the two values whose mean is the exact weighted q-quantile. They
// are the same value unless the cumulative weight equals q exactly.
func exactWeightedQuantile(all []weightedValue, q *big.Rat) (below, above Number) {
	last := len(all) - 1
	i, exact := slices.BinarySearchFunc(all[:last], q, func(v weightedValue, q *big.Rat) int {
		return new(big.Rat).SetFrac(v.upTo, all[last].upTo).Cmp(q)
	})
	if exact {
		return all[i].Number, all[i+1].Number
	}
	return all[i].Number, all[i].Number
}

func exactMeanOf(a, b Number) *big.Float {
	z := new(big.Float).SetPrec(exactFloatPrecision).Add(a.big(), b.big())
	return z.Quo(z, big.NewFloat(2))
}

// checkMixture compares the quantiles of a mixture with the exact results from the sorted values.
func checkMixture(tb rapid.TB, description string, precision int, parts [][]Number, weights []uint64, qs []float64) {
	tb.Helper()
	sketches := make([]*Sketch, len(parts))
	pooled := New(precision)
	for i, ns := range parts {
		sketches[i] = sketchOfNumbers(tb, precision, ns)
		pooled.Merge(sketches[i])
	}
	m, all := NewMixture(precision, sketches, weights), weightedValues(parts, weights)
	even := !slices.ContainsFunc(all, func(v weightedValue) bool { return v.weight.Cmp(all[0].weight) != 0 })
	last := finiteNumber(-math.MaxFloat64)
	for _, q := range qs {
		e, nearest := m.Quantile(q), m.NearestRank(q)
		if even && (e != pooled.Quantile(q) || nearest != pooled.NearestRank(q)) {
			tb.Fatalf("%s: of equal weights, Quantile(%v) = %+v, nearest %+v; pooled they are %+v and %+v", description, q, e, nearest, pooled.Quantile(q), pooled.NearestRank(q))
		}
		part, _ := new(big.Rat).SetString(fmt.Sprint(q))
		below, above := exactWeightedQuantile(all, part)
		if !even || q == 0.5 {
			checkCertifiedInterval(tb, description, pooled.Scale(), q, e, exactMeanOf(below, above), below, above)
		}
		checkCertifiedInterval(tb, description+", nearest rank", pooled.Scale(), q, nearest, below.big(), below, below)
		if e.Value.less(last) {
			tb.Fatalf("%s: Quantile(%v) = %v, less than %v", description, q, e.Value, last)
		}
		last = e.Value
	}
	whole := uint64(0)
	for _, w := range weights {
		whole += w
	}
	for _, more := range []uint64{0, 1, whole / 3, whole - 1} {
		checkMedianBeside(tb, m, all, whole, min(more, whole-1))
	}
}

// checkMedianBeside checks that MedianBeside(weight) contains the exact median, both if all unknown
// values are below the median and if all are above.
func checkMedianBeside(tb rapid.TB, m *Mixture, all []weightedValue, whole, weight uint64) {
	tb.Helper()
	at := func(w uint64) (below, above Number) {
		return exactWeightedQuantile(all, big.NewRat(int64(w), int64(2*whole)))
	}
	lower, upper := m.MedianBeside(weight)
	below, above := at(whole - weight)
	if low := exactMeanOf(below, above); low.Cmp(lower.big()) < 0 {
		tb.Fatalf("MedianBeside(%d) of %d begins with %v, above %v", weight, whole, lower, low)
	}
	below, above = at(whole + weight)
	if high := exactMeanOf(below, above); high.Cmp(upper.big()) > 0 {
		tb.Fatalf("MedianBeside(%d) of %d ends with %v, below %v", weight, whole, upper, high)
	}
	if e := m.quantile(big.NewRat(1, 2)); weight == 0 && (e.Lower != lower || e.Upper != upper) {
		tb.Fatalf("MedianBeside(0) = %v, %v, want the bounds of %+v", lower, upper, e)
	}
}

// The sketches have few values each, so that the cumulative weight often equals a
// requested quantile exactly.
func TestMixture_IntervalsContainTrueValues(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := genNumbers().Filter(func(ns []Number) bool { return len(ns) > 0 }).Draw(t, "values")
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

func TestMixture_KnownMedians(t *testing.T) {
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
	f(2, []int64{1, 2, 3}, []int64{2, 3, 3, 3, 1, 1}) // 2/3 of the 2 votes are at or below 1, and 7/6 at or below 2
	f(2.5, []int64{1, 2, 3, 4}, []int64{2, 3})
	f(100_002, []int64{100_000, 100_001, 100_002}, []int64{100_002}, []int64{100_002}) // all values share one bin
	f(100_000, []int64{100_000, 100_001, 100_002}, []int64{100_000}, []int64{100_000})
}

// One more value among 2^61 moves the median, although float64 or 62-bit fixed point would see a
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

// The sketches' counts have few common factors, so the exact sum of the weights has a very long
// denominator.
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

// Quantiles stay monotone and within the extremes for sketches with inexact extremes or coarser
// scales.
func TestMixture_IsMonotoneForAnySketches(t *testing.T) {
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

// TestRealData_Mixture checks weighted quantiles of the real data, with one vote per node and with
// uneven weights, over each whole file and over random windows.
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

func checkVotes(t *testing.T, description string, all []observation) {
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
	checkMixture(t, description+", one vote", DefaultPrecision, parts, ones, quantiles)
	checkMixture(t, description+", uneven", DefaultPrecision, parts, uneven, quantiles)
}

// BenchmarkMixture measures the time for a median with one vote per node.
func BenchmarkMixture(b *testing.B) {
	for _, nodes := range []int{100, 1000, 10_000} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			parts := make([]*Sketch, nodes)
			for i, bytes := range encodedNodeSketches(DefaultPrecision, nodes, 1000) {
				parts[i] = new(Sketch)
				if err := parts[i].UnmarshalBinary(bytes); err != nil {
					b.Fatal(err)
				}
			}
			parts[0].AddInt(1) // otherwise all values have the same weight, which takes a shortcut
			weights := slices.Repeat([]uint64{1}, nodes)
			for b.Loop() {
				NewMixture(DefaultPrecision, parts, weights).Quantile(0.5)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(nodes), "ns/node")
		})
	}
}
