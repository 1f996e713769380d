package sketch

import (
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
)

// classicQuantile implements Prometheus' histogram_quantile. cumulative has one count per edge, and
// a last count for +Inf. A count below the previous one is raised to it; such counts result from
// summing different bucket layouts.
func classicQuantile(edges, cumulative []float64, q float64) float64 {
	cumulative = slices.Clone(cumulative)
	for i := 1; i < len(cumulative); i++ {
		cumulative[i] = max(cumulative[i], cumulative[i-1])
	}
	rank := q * cumulative[len(edges)]
	i := sort.SearchFloat64s(cumulative[:len(edges)], rank)
	switch {
	case i == len(edges):
		return edges[i-1]
	case i == 0:
		return min(edges[0], edges[0]*rank/cumulative[0])
	}
	return edges[i-1] + (edges[i]-edges[i-1])*(rank-cumulative[i-1])/(cumulative[i]-cumulative[i-1])
}

func cumulativeOf(h Explicit) []float64 {
	cumulative, total := make([]float64, len(h.Counts)), 0.0
	for i, n := range h.Counts {
		total += float64(n)
		cumulative[i] = total
	}
	return cumulative
}

func TestExplicit_EstimateMatchesPrometheus(t *testing.T) {
	for seed := range uint64(100) {
		h := explicitOf(prometheusEdges, latencies(seed, 1+int(seed*seed), math.Exp2(float64(seed%14)-9)), false)
		s := mustSketch(t, h)
		for _, q := range quantiles[1:] {
			e := s.Quantile(q)
			want := min(max(classicQuantile(h.Edges, cumulativeOf(h), q), e.Lower.Float64()), e.Upper.Float64())
			if math.Abs(e.Float64()/want-1) > 1e-12 {
				t.Fatalf("%v: Quantile(%v) = %+v, want %v", h.Counts, q, e, want)
			}
		}
	}
}

func TestExplicit_BucketExcludesItsLowerEdge(t *testing.T) {
	s := mustSketch(t, Explicit{Edges: []float64{1, 10}, Counts: []uint64{0, 3, 0}})
	if e := s.Median(); e.Lower != Int(1) || !e.AboveLower {
		t.Errorf("Median() = %+v, want above 1", e)
	}

	s.AddIntN(1, 4)
	if e := s.Median(); e.Lower != Int(1) || e.AboveLower {
		t.Errorf("Median() with values on the edge = %+v, want at least 1", e)
	}
}

func TestExplicit_OpenEnds(t *testing.T) {
	h := Explicit{Edges: []float64{1, 10}, Counts: []uint64{10, 80, 10}}
	s, most := mustSketch(t, h), finiteNumber(math.MaxFloat64)
	if got, want := s.Quantile(0.99), (Estimate{Value: Int(10), Lower: Int(10), Upper: most, MaxRelativeError: math.Inf(1), OpenAbove: true, AboveLower: true}); got != want {
		t.Errorf("Quantile(0.99) = %+v, want %+v", got, want)
	}
	if got, want := s.Quantile(0.05), (Estimate{Value: finiteNumber(0.5), Lower: most.neg(), Upper: Int(1), MaxRelativeError: math.Inf(1), OpenBelow: true}); got != want {
		t.Errorf("Quantile(0.05) = %+v, want %+v", got, want)
	}
	if low, high := s.Profile().Extent(); low != Int(0) || high != Int(10) || s.ExactExtremes() {
		t.Errorf("Extent = %v, %v, exact extremes: %v; want 0, 10 and false", low, high, s.ExactExtremes())
	}
	h.Min, h.Max = new(0.25), new(42.0)
	bounded := mustSketch(t, h)
	if low, high := bounded.Quantile(0.05), bounded.Quantile(0.99); low.Lower != finiteNumber(0.25) || high.Upper != Int(42) || !bounded.ExactExtremes() {
		t.Errorf("with extremes, Quantile(0.05) = %+v and Quantile(0.99) = %+v, want them within 0.25 and 42", low, high)
	}
	bounded.Merge(s)
	if !bounded.Quantile(0.99).OpenAbove {
		t.Errorf("with a sender without extremes, Quantile(0.99) = %+v, want it open", bounded.Quantile(0.99))
	}
}

func TestExplicit_EstimatesOfOpenBuckets(t *testing.T) {
	tail := mustSketch(t, Explicit{Edges: []float64{10}, Counts: []uint64{900, 100}, Max: new(30000.0)})
	if e := tail.Quantile(0.99); e.Value != Int(10) || e.Upper != Int(30000) {
		t.Errorf("with a far maximum, Quantile(0.99) = %+v, want 10 as in Prometheus", e)
	}
	if e := mustSketch(t, Explicit{Counts: []uint64{4}, Sum: new(42.0)}).Median(); e.Value != finiteNumber(10.5) {
		t.Errorf("without edges, Median = %+v, want the mean 10.5", e)
	}
	s := mustSketch(t, Explicit{Edges: []float64{10}, Counts: []uint64{0, 1}})
	s.AddInt(42)
	if s.Quantile(1).Lower != Int(42) || s.Quantile(1).AboveLower {
		t.Errorf("Quantile(1) = %+v, want at least 42", s.Quantile(1))
	}
	s = mustSketch(t, Exponential{Zeros: 1, ZeroThreshold: 1e-6, Positive: []ExponentialBin{{3, 5}}})
	if low, _ := s.Profile().Extent(); low != Int(0) {
		t.Errorf("with a zero threshold, Extent begins at %v, want 0", low)
	}
}

func TestExplicit_CountsAtSharedEdgesAreExact(t *testing.T) {
	a, b := append(latencies(1, 900, 0.1), prometheusEdges...), append(latencies(2, 700, 1), otelEdges...)
	s := mergeAll([]*Sketch{mustSketch(t, explicitOf(prometheusEdges, a, false)), mustSketch(t, explicitOf(otelEdges, b, true))})
	all := cumulativeOf(explicitOf(prometheusEdges, slices.Concat(a, b), false))
	for i, edge := range prometheusEdges {
		if got, n := s.Rank(finiteNumber(edge)), uint64(all[i]); got != (Ranks{n, n, n}) {
			t.Errorf("Rank(%v) = %+v, want exactly %d", edge, got, n)
		}
	}
}

func TestExplicit_RejectsInvalidHistograms(t *testing.T) {
	for name, h := range map[string]Explicit{
		"no counts":       {},
		"too few counts":  {Edges: []float64{1}, Counts: []uint64{1}},
		"equal edges":     {Edges: []float64{0, math.Copysign(0, -1)}, Counts: []uint64{1, 1, 1}},
		"falling edges":   {Edges: []float64{2, 1}, Counts: []uint64{1, 1, 1}},
		"infinite edge":   {Edges: []float64{math.Inf(1)}, Counts: []uint64{1, 0}},
		"NaN":             {Edges: []float64{math.NaN()}, Counts: []uint64{1, 0}},
		"too many values": {Edges: []float64{1}, Counts: []uint64{MaxCount, 1}},
		"overflow":        {Edges: []float64{1}, Counts: []uint64{2, math.MaxUint64}},
	} {
		if s, err := h.Sketch(DefaultPrecision); err == nil {
			t.Errorf("%s: Sketch = %+v, want an error", name, s)
		}
	}
}

func TestRanges_StayCanonicalAndCertifiedBeyondMaxRanges(t *testing.T) {
	for seed := range uint64(12) {
		r := rand.New(rand.NewPCG(seed, 1))
		draw := func() float64 { return math.Ldexp(r.NormFloat64(), r.IntN(1+170*int(seed))-85*int(seed)) }
		var values [][]Number
		var parts []*Sketch
		for range 2 + r.IntN(20) {
			edges, vs := make([]float64, 50<<r.IntN(7)), make([]float64, 100<<r.IntN(6))
			for _, list := range [][]float64{edges, vs} {
				for i := range list {
					list[i] = draw()
				}
			}
			slices.Sort(edges)
			values = append(values, numbersOf(vs))
			parts = append(parts, mustSketch(t, explicitOf(slices.Compact(edges), vs, r.IntN(2) == 0)))
		}
		s, sorted := mergeAll(parts), sortedValues(values)
		if s.NumBins() > MaxRanges || len(encode(s)) > 20*MaxRanges {
			t.Fatalf("seed %d: %d ranges in %d bytes", seed, s.NumBins(), len(encode(s)))
		}
		checkSameBytes(t, "in a tree", mergeTree(r, parts), mustDecode(t, encode(s)))
		for _, q := range quantiles {
			exact, _, _ := exactQuantile(sorted, q)
			checkInterval(t, "rounded", q, s.Quantile(q), exact)
		}
	}
}
