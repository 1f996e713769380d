package sketch

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// The default bucket edges of Prometheus' clients and of OpenTelemetry's HTTP metrics.
var (
	prometheusEdges = []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}
	otelEdges       = []float64{.005, .01, .025, .05, .075, .1, .25, .5, .75, 1, 2.5, 5, 7.5, 10}
)

func explicitOf(edges, vs []float64, extremes bool) Explicit {
	h := Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1)}
	for _, v := range vs {
		h.Counts[sort.SearchFloat64s(edges, v)]++
	}
	if extremes {
		h.Min, h.Max = new(slices.Min(vs)), new(slices.Max(vs))
	}
	return h
}

func sumOf(vs []float64) *float64 {
	sum := 0.0
	for _, v := range vs {
		sum += v
	}
	return &sum
}

func mustSketch(tb testing.TB, h interface{ Sketch(int) (*Sketch, error) }) *Sketch {
	tb.Helper()
	s, err := h.Sketch(DefaultPrecision)
	if err != nil {
		tb.Fatalf("Sketch of %+v: %v", h, err)
	}
	return s
}

func numbersOf(vs []float64) []Number {
	ns := make([]Number, len(vs))
	for i, v := range vs {
		ns[i] = finiteNumber(v)
	}
	return ns
}

func latencies(seed uint64, n int, median float64) []float64 {
	r, vs := rand.New(rand.NewPCG(seed, 26)), make([]float64, n)
	for i := range vs {
		vs[i] = median * math.Exp(r.NormFloat64())
	}
	return vs
}

// randomSender returns random values and their sketch, which is recorded directly or converted from
// an exponential or explicit histogram.
func randomSender(tb testing.TB, r *rand.Rand, draw func() float64) ([]Number, *Sketch) {
	vs := make([]float64, 1+r.IntN(1<<r.IntN(7)))
	for i := range vs {
		vs[i] = draw()
	}
	sum := []*float64{nil, sumOf(vs), sumOf(vs), new(draw()), new(math.NaN())}[r.IntN(5)]
	switch kind := r.IntN(7); kind {
	case 0:
		return numbersOf(vs), sketchOfNumbers(tb, DefaultPrecision, numbersOf(vs))
	case 1: // a sketch from a cluster with a lower precision
		s := sketchOfNumbers(tb, MinPrecision, numbersOf(vs))
		s.Refine(DefaultPrecision)
		s.Separate()
		return numbersOf(vs), s
	case 2, 3:
		threshold := math.Abs(draw()) * float64(kind-2)
		rest := slices.DeleteFunc(slices.Clone(vs), func(v float64) bool { return math.Abs(v) <= threshold })
		h := exponentialOf([]int{minScale, -2, 0, 3, 3, 6, 7, 8}[r.IntN(8)], rest, false)
		h.Zeros, h.ZeroThreshold, h.Sum = uint64(len(vs)-len(rest)), threshold, sum
		if r.IntN(2) == 0 {
			h.Min, h.Max, h.Bounds = new(slices.Min(vs)), new(slices.Max(vs)), r.IntN(3) == 0
		}
		s := mustSketch(tb, h)
		if r.IntN(4) > 0 {
			s.Separate()
		}
		return numbersOf(vs), s
	}
	edges := make([]float64, r.IntN(12))
	for i := range edges {
		edges[i] = []float64{draw(), vs[r.IntN(len(vs))], 0}[r.IntN(3)]
	}
	slices.Sort(edges)
	h := explicitOf([][]float64{slices.Compact(edges), prometheusEdges, otelEdges}[r.IntN(3)], vs, r.IntN(2) == 0)
	h.Sum, h.Bounds = sum, r.IntN(3) == 0
	return numbersOf(vs), mustSketch(tb, h)
}

// forEachRandomFleet calls check with the values and sketches of random sets of senders, which mix
// bucket layouts, scales and signs. A quick run has a sixth of the rounds.
func forEachRandomFleet(t *testing.T, rounds int, check func(r *rand.Rand, description string, values [][]Number, parts []*Sketch)) {
	t.Parallel()
	for seed := range uint64(testenv.Rounds(rounds/6, rounds)) {
		r := rand.New(rand.NewPCG(seed, 26))
		draws := []func() float64{
			func() float64 { return 0.1 * math.Exp(2*r.NormFloat64()) },
			func() float64 { return -math.Exp(r.NormFloat64()) },
			func() float64 { return 3 * r.NormFloat64() },
			func() float64 { return math.Round(4 * r.NormFloat64()) },
			func() float64 { return prometheusEdges[r.IntN(len(prometheusEdges))] },
			func() float64 { return math.Ldexp(2*r.Float64()-1, r.IntN(2090)-1066) },
			func() float64 { return 7 },
		}
		draws = []func() float64{draws[r.IntN(len(draws))], draws[r.IntN(len(draws))]}[:1+r.IntN(2)]
		values, parts := make([][]Number, 1+r.IntN(8)), []*Sketch(nil)
		for i := range values {
			var s *Sketch
			values[i], s = randomSender(t, r, draws[r.IntN(len(draws))])
			parts = append(parts, s)
		}
		check(r, fmt.Sprint("seed ", seed), values, parts)
	}
}

func mergeAll(parts []*Sketch) *Sketch {
	all := New(DefaultPrecision)
	for _, p := range parts {
		all.Merge(p)
	}
	return all
}

func sortedValues(values [][]Number) []Number {
	return slices.SortedFunc(slices.Values(slices.Concat(values...)), Number.Cmp)
}

// checkInterval checks that the interval of e contains exact, and that its unbounded ends are
// marked correctly. It does not limit the interval's width.
func checkInterval(t *testing.T, description string, q float64, e Estimate, exact *big.Float) {
	t.Helper()
	checkCertifiedInterval(t, description, minScale, q, e, exact, Number{}, Number{})
	if e.OpenBelow && e.Lower != finiteNumber(-math.MaxFloat64) || e.OpenAbove && e.Upper != finiteNumber(math.MaxFloat64) {
		t.Fatalf("%s: Quantile(%v) = %+v: an open end has a bound", description, q, e)
	}
	if e.AboveLower && exact.Cmp(e.Lower.big()) == 0 {
		t.Fatalf("%s: Quantile(%v) = %+v excludes the true value", description, q, e)
	}
}

func TestLayers_IntervalsContainTrueValues(t *testing.T) {
	forEachRandomFleet(t, 800, func(r *rand.Rand, description string, values [][]Number, parts []*Sketch) {
		s, sorted := mergeAll(parts), sortedValues(values)
		last := finiteNumber(-math.MaxFloat64)
		for _, q := range quantiles {
			e := s.Quantile(q)
			exact, _, _ := exactQuantile(sorted, q)
			checkInterval(t, description, q, e, exact)
			checkInterval(t, description+", nearest rank", q, s.NearestRank(q), sorted[max(1, ceilFractionOf(shortestDecimal(q), s.Count()))-1].big())
			if e.Value.less(last) {
				t.Fatalf("%s: Quantile(%v) = %v, less than %v", description, q, e.Value, last)
			}
			last = e.Value
		}
		least, greatest := sorted[0], sorted[len(sorted)-1]
		if least.less(s.Min()) || s.Max().less(greatest) || s.ExactExtremes() && (s.Min() != least || s.Max() != greatest) {
			t.Fatalf("%s: extremes %v and %v (exact: %v), want %v and %v", description, s.Min(), s.Max(), s.ExactExtremes(), least, greatest)
		}
		edges := append(numbersOf([]float64{-1, 0, .1, 1, 10}), least, greatest, sorted[r.IntN(len(sorted))])
		slices.SortFunc(edges, Number.Cmp)
		checkCounts(t, description, s.Profile(), sorted, slices.Compact(edges))
		checkMeans(t, description, s.Profile(), sorted, [][2]Billionths{{0, Whole}, {Whole / 4, 3 * (Whole / 4)}, {0, Whole / 10}, {Whole / 100, Whole}})
	})
}

func TestOrderStatLocator_EqualsOverlappingBins(t *testing.T) {
	forEachRandomFleet(t, 400, func(r *rand.Rand, description string, _ [][]Number, parts []*Sketch) {
		s := mergeAll(parts)
		if !s.Layered() {
			return
		}
		var l orderStatLocator
		l.build(s)
		for _, rank := range []uint64{1, 1 + r.Uint64N(s.Count()), 1 + r.Uint64N(s.Count()), s.Count()} {
			got, want := l.orderStat(rank), s.overlappingBins().orderStat(rank)
			if math.Abs(got.value-want.value) <= 1e-9*math.Abs(want.value) {
				got.value = want.value
			}
			if got != want {
				t.Fatalf("%s: orderStat(%d) = %+v, want %+v", description, rank, got, want)
			}
		}
	})
}

func TestBetween_WideBucketKeepsLowerBound(t *testing.T) {
	for _, sign := range []int64{1, -1} {
		s := mustSketch(t, Explicit{Edges: []float64{-50, 0, 50}, Counts: []uint64{0, 1000, 1000, 0}})
		s.Merge(mustSketch(t, Exponential{Scale: -1, Positive: []ExponentialBin{{2, 100}}, Negative: []ExponentialBin{{2, 100}}, Sum: new(0.0)}))
		s.AddIntN(sign*35, 900)
		edges := []Number{Int(sign*35 - 5), Int(sign*35 + 5)}
		p := s.Profile()
		for _, r := range []Ranks{p.Between(edges[0].Real(), edges[1].Real(), false, false), p.Histogram(edges).Counts[1]} {
			if r.Lower != 900 || r.Upper != 2000 {
				t.Errorf("between %v there are %+v values, want 900 to 2000", edges, r)
			}
		}
	}
}

func TestLayers_SameBytesInAnyMergeTree(t *testing.T) {
	a, half := new(Accumulator), new(Accumulator) // reused across iterations, as in queries
	forEachRandomFleet(t, 800, func(r *rand.Rand, description string, _ [][]Number, parts []*Sketch) {
		want := mergeAll(parts)
		a.Reset(DefaultPrecision)
		half.Reset(DefaultPrecision)
		var copies []*Sketch
		for _, p := range parts {
			copies = append(copies, mustDecode(t, encode(p)))
			switch r.IntN(4) {
			case 0:
				a.Merge(p)
			case 1:
				mergeBinary(t, a, encode(p))
			case 2:
				mergeBinary(t, half, encode(p))
			case 3:
				if _, err := a.Check(encode(p)); err != nil {
					t.Fatalf("%s: Check: %v", description, err)
				}
			}
			a.Median() // fills the cached views, which the next merge must invalidate
		}
		a.MergeAccumulator(half)
		checkSameBytes(t, description+", in a tree", mergeTree(r, copies), want)
		checkSameBytes(t, description+", decoded", mustDecode(t, encode(want)), want)
		checkAccumulator(t, description, a, want)

		doubled := want.Clone()
		doubled.Merge(doubled)
		checkSameBytes(t, description+", merged with itself", doubled, mergeAll(append(parts, want)))

		early := New(MinPrecision)
		for _, p := range parts {
			p.Coarsen(MinPrecision)
			early.Merge(p)
		}
		want.Coarsen(MinPrecision)
		checkSameBytes(t, description+", coarsened first", early, want)
		a.Merge(New(MinPrecision))
		checkAccumulator(t, description+", coarsened", a, want)
		want.Refine(MaxPrecision)
		checkSameBytes(t, description+", refined", mustDecode(t, encode(want)), want)
	})
}

// checkAccumulator compares the estimates, the encoding and the encoded header of an accumulator
// with the sketch want.
func checkAccumulator(t *testing.T, description string, a *Accumulator, want *Sketch) {
	t.Helper()
	if !slices.Equal(a.Resolutions(), want.Resolutions()) || a.Count() != want.Count() ||
		a.Min() != want.Min() || a.Max() != want.Max() || a.ExactExtremes() != want.ExactExtremes() {
		t.Fatalf("%s: the accumulator has %v from %v to %v, want %v from %v to %v", description, a.Resolutions(), a.Min(), a.Max(), want.Resolutions(), want.Min(), want.Max())
	}
	for _, q := range []float64{0, 0.3, 0.5, 1} {
		if got := a.Quantile(q); got != want.Quantile(q) {
			t.Fatalf("%s: the accumulator's Quantile(%v) = %+v, want %+v", description, q, got, want.Quantile(q))
		}
	}
	if got := a.Profile().Mean(); got != want.Profile().Mean() {
		t.Fatalf("%s: the accumulator's Mean = %+v, want %+v", description, got, want.Profile().Mean())
	}
	b, _ := a.AppendBinary(nil)
	if !bytes.Equal(b, encode(want)) {
		t.Fatalf("%s: the accumulator encodes as %x, want %x", description, b, encode(want))
	}
	header := Header{want.Precision(), want.Cap(), want.Scale(), want.Count(), want.Zeros(), want.Min(), want.Max(), want.Integers(), want.ExactExtremes(), want.Layered()}
	for _, read := range []func([]byte) (Header, error){ReadHeader, Check} {
		if got, err := read(b); got != header || err != nil {
			t.Fatalf("%s: header %+v, %v, want %+v", description, got, err, header)
		}
	}
}

func TestLayers_MixtureIntervalsContainTrueValues(t *testing.T) {
	forEachRandomFleet(t, 600, func(r *rand.Rand, description string, values [][]Number, parts []*Sketch) {
		weights, whole := make([]uint64, len(parts)), uint64(0)
		for i := range weights {
			weights[i] = 1 + r.Uint64N(2)
			whole += weights[i]
		}
		m, all := NewMixture(DefaultPrecision, parts, weights), weightedValues(values, weights)
		last := finiteNumber(-math.MaxFloat64)
		for _, q := range []float64{0, 0.1, 0.25, 0.5, 0.75, 0.99, 1} {
			v := m.Quantile(q).Value
			if v.less(last) {
				t.Fatalf("%s: Quantile(%v) = %v, less than %v", description, q, v, last)
			}
			last = v
			below, above := exactWeightedQuantile(all, shortestDecimal(q))
			if !m.hasEqualValueWeights || q == 0.5 {
				checkInterval(t, description, q, m.Quantile(q), exactMeanOf(below, above))
			}
			checkInterval(t, description+", nearest rank", q, m.NearestRank(q), below.big())
		}
		checkMedianBeside(t, m, all, whole, whole/2)
	})
}

// With one vote per node, the median of two nodes with disjoint values lies midway between them.
// Its interval is as narrow as their bins.
func TestLayers_MixtureFindsTies(t *testing.T) {
	var parts []*Sketch
	for _, vs := range [][]float64{{1.1, 1.2, 1.3}, {100.5, 200, 300, 400, 500, 600, 700}} {
		h := exponentialOf(7, vs, false)
		h.Sum = sumOf(vs)
		parts = append(parts, mustSketch(t, h))
	}
	e := NewMixture(DefaultPrecision, parts, []uint64{1, 1}).Quantile(0.5)
	if math.Abs(e.Float64()/50.9-1) > 0.006 || e.MaxRelativeError > 0.006 {
		t.Errorf("Quantile(0.5) = %+v, want 50.9 within one bin", e)
	}
}

func TestLayers_EnsembleEqualsMergeOfOthers(t *testing.T) {
	forEachRandomFleet(t, 200, func(r *rand.Rand, description string, _ [][]Number, parts []*Sketch) {
		e := NewEnsemble(DefaultPrecision, parts)
		for _, i := range slices.Concat(r.Perm(len(parts)), r.Perm(len(parts))) {
			checkSameBytes(t, description, e.Without(i).Sketch(), mergeAll(slices.Delete(slices.Clone(parts), i, i+1)))
			checkSameBytes(t, description+", left out", e.Part(i), parts[i])
		}
		checkSameBytes(t, description+", all", e.All().Sketch(), mergeAll(parts))
	})
}

func TestFlatten_IntervalsContainTrueValues(t *testing.T) {
	withRanges := 0
	forEachRandomFleet(t, 800, func(_ *rand.Rand, description string, values [][]Number, parts []*Sketch) {
		s, sorted := mergeAll(parts), sortedValues(values)
		hasRanges := s.Layered() && s.layerSet.ranges.count > 0
		flat, err := s.Flatten()
		if errors.Is(err, ErrNotFlat) && hasRanges {
			return
		}
		if err != nil || flat.Layered() || flat.Count() != s.Count() {
			t.Fatalf("%s: Flatten = %+v, %v", description, flat, err)
		}
		withRanges += boolToInt(hasRanges)
		flat = mustDecode(t, encode(flat))
		for _, q := range quantiles {
			exact, _, _ := exactQuantile(sorted, q)
			checkInterval(t, description, q, flat.Quantile(q), exact)
		}
		checkMeans(t, description, flat.Profile(), sorted, nil)
	})
	if withRanges == 0 {
		t.Error("no sketch with ranges was flattened")
	}
}

func TestLayers_OneCoarseSenderAmongMany(t *testing.T) {
	fleet := New(DefaultPrecision)
	for node := range uint64(1000) {
		fleet.Merge(sketchOfNumbers(t, DefaultPrecision, numbersOf(latencies(node, 20, 0.12))))
	}
	vs := latencies(1000, 20, 0.12)
	for name, odd := range map[string]*Sketch{
		"scale 1":    mustSketch(t, exponentialOf(1, vs, false)),
		"classic":    mustSketch(t, explicitOf(prometheusEdges, vs, false)),
		"only zeros": mustSketch(t, Exponential{Zeros: 20}),
		"threshold":  mustSketch(t, Exponential{Zeros: 20, ZeroThreshold: 0.001}),
	} {
		odd.Separate()
		odd.Merge(fleet)
		if e := odd.Median(); e.Upper.Float64()/e.Lower.Float64()-1 > relativeBinWidth(DefaultPrecision-1) {
			t.Errorf("%s: Median = %+v, want two fine bins at most", name, e)
		}
	}
}

// Without Separate, a merge takes the coarser scale. Stored sketches of version 1 must keep merging
// that way, or members of different versions would diverge.
func TestMerge_LowersScaleWithoutSeparate(t *testing.T) {
	s := sketchOf(DefaultPrecision, lognormal(1, 100))
	s.Merge(mustSketch(t, exponentialOf(1, []float64{30}, false)))
	if s.Layered() || s.Scale() != 1 {
		t.Errorf("layered: %v, scale %d; want one layer of scale 1", s.Layered(), s.Scale())
	}
}

func TestSum_EstimateUsesSendersSums(t *testing.T) {
	a, b, c := latencies(1, 500, 0.12), append(latencies(2, 500, 0.3), 0.001, 4000), latencies(3, 500, 0.2)
	coarse, classic := exponentialOf(0, a, false), explicitOf(prometheusEdges, b, false)
	coarse.Sum, classic.Sum = sumOf(a), sumOf(b)
	s := mergeAll([]*Sketch{mustSketch(t, coarse), mustSketch(t, classic), sketchOfNumbers(t, DefaultPrecision, numbersOf(c))})
	all := slices.Concat(a, b, c)
	if m := s.Profile().Sum(); math.Abs(m.Float64() / *sumOf(all) - 1) > 1e-5 || m.Upper != Inf(1) || m.Lower != Inf(-1) {
		t.Errorf("Sum = %+v, want %v in an open interval", m, *sumOf(all))
	}
	slices.Sort(all)
	want := *sumOf(all[len(all)/4 : 3*len(all)/4]) / float64(len(all)/2)
	if m := s.Profile().Trimmed(Whole/4, 3*(Whole/4)); math.Abs(m.Float64()/want-1) > 0.08 || !isFinite(m.MaxRelativeError) {
		t.Errorf("the interquartile mean is %+v, want about %v in a closed interval", m, want)
	}
	coarse.Sum = new(1e12)
	if m := mustSketch(t, coarse).Profile().Sum(); math.Abs(m.Float64() / *sumOf(a) - 1) > 0.1 {
		t.Errorf("with a sum that contradicts the bins, Sum = %+v, want about %v", m, *sumOf(a))
	}
}
