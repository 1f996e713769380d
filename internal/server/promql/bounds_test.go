package promql

import (
	"cmp"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func nextFloat(x float64) float64 { return math.Nextafter(x, math.Inf(1)) }

// quantileByJob returns a bound or the estimate of a quantile of lat in the first minute.
func (s *testStore) quantileByJob(function string, q float64, bound string) map[string]float64 {
	s.t.Helper()
	expression := fmt.Sprintf("histogram_quantile(%v, sum by (job) (%s(lat{dmt_bound=%q}[1m])))", q, function, bound)
	byJob := make(map[string]float64)
	for _, series := range matrixOf(s.mustEval(expression, instant(60))) {
		byJob[series.Metric.Get("job")] = series.Floats[0].F
	}
	return byJob
}

func classicOf(edges []float64, values ...float64) sketch.Explicit {
	h := sketch.Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1)}
	for _, v := range values {
		h.Counts[sort.SearchFloat64s(edges, v)]++
	}
	return h
}

// nativeOf returns a histogram with one bucket for each power of two.
func nativeOf(zeroThreshold float64, values ...float64) sketch.Exponential {
	h := sketch.Exponential{ZeroThreshold: zeroThreshold}
	for _, v := range values {
		fraction, exponent := math.Frexp(math.Abs(v))
		if fraction == 0.5 {
			exponent--
		}
		bin := sketch.ExponentialBin{Index: int32(exponent - 1), Count: 1}

		switch {
		case math.Abs(v) <= zeroThreshold:
			h.Zeros++
		case v < 0:
			h.Negative = append(h.Negative, bin)
		default:
			h.Positive = append(h.Positive, bin)
		}
	}
	return h
}

type anyHistogram interface {
	Sketch(precision int) (*sketch.Sketch, error)
}

// recordedValues is a sender with a sketch of its own.
type recordedValues []float64

func (values recordedValues) Sketch(precision int) (*sketch.Sketch, error) {
	k := sketch.New(precision)
	for _, v := range values {
		if err := k.Add(v); err != nil {
			return nil, err
		}
	}
	return k, nil
}

// addSenders stores each histogram under a node of its own.
func (s *testStore) addSenders(job string, senders ...anyHistogram) {
	s.t.Helper()
	for i, h := range senders {
		k, err := h.Sketch(sketch.DefaultPrecision)
		if err != nil {
			s.t.Fatal(err)
		}
		k.Separate()
		s.addSketch(window.Metric(fmt.Sprintf("lat{job=%q}", job)), fmt.Sprint("n", i), begin+50, k)
	}
}

func TestBounds_LowerBoundExcludesOnlyAnExcludedEdge(t *testing.T) {
	edges := []float64{-2, -1, 0, 0.5, 1, 1 << 53}
	withMinimum := func(least float64, values ...float64) sketch.Explicit {
		h := classicOf(edges, values...)
		h.Min = &least
		return h
	}
	cases := map[string]struct {
		q, want float64
		senders []anyHistogram
	}{
		"bucket":              {0.5, nextFloat(0.5), []anyHistogram{classicOf(edges, 0.7, 0.8)}},
		"last bucket":         {0.5, nextFloat(1), []anyHistogram{classicOf(edges[:5], 7, 8)}},
		"first bucket":        {0.5, math.Inf(-1), []anyHistogram{classicOf(edges, -7, -8)}},
		"above zero":          {0.5, nextFloat(0), []anyHistogram{classicOf(edges, 0.1, 0.2)}},
		"negative":            {0.5, nextFloat(-2), []anyHistogram{classicOf(edges, -1, -1)}},
		"large integers":      {0.5, 1 << 53, []anyHistogram{classicOf(edges, 1<<54, 1<<54)}},
		"two buckets":         {0.5, 0.25, []anyHistogram{classicOf(edges, 0.1, 0.7)}},
		"two layouts":         {0.5, nextFloat(0.5), []anyHistogram{classicOf(edges, 0.7), classicOf([]float64{0.5, 9}, 3)}},
		"a wider layout":      {0, nextFloat(0), []anyHistogram{classicOf(edges, 0.7), classicOf([]float64{0, 9}, 3)}},
		"minimum":             {0, 0.7, []anyHistogram{withMinimum(0.7, 0.7, 0.8)}},
		"minimum on the edge": {0, 0.5, []anyHistogram{withMinimum(0.5, 0.5), classicOf(edges, 0.8)}},
		"value on the edge":   {0, 0.5, []anyHistogram{recordedValues{0.5}, classicOf(edges, 0.8, 0.9)}},
		"beside that value":   {0.25, 0.5, []anyHistogram{recordedValues{0.5}, classicOf(edges, 0.8, 0.9)}},
		"after that value":    {0.5, nextFloat(0.5), []anyHistogram{recordedValues{0.5}, classicOf(edges, 0.8, 0.9)}},
		"native":              {0.5, nextFloat(0.5), []anyHistogram{nativeOf(0, 0.7, 0.8)}},
		"native, negative":    {0.5, -1, []anyHistogram{nativeOf(0, -1, -1)}},
		"native, zeros":       {0.5, 0, []anyHistogram{nativeOf(0, 0, 0)}},
		"zero bucket":         {0.5, -0.5, []anyHistogram{nativeOf(0.5, -0.5, -0.5)}},
	}

	s := newStore(t, window.ForeverTiers())
	for job, c := range cases {
		s.addSenders(job, c.senders...)
	}
	for job, c := range cases {
		lower, estimate := s.quantileByJob("rate", c.q, "lower")[job], s.quantileByJob("rate", c.q, "value")[job]
		if lower != c.want || estimate < lower {
			t.Errorf("%s: the %v-quantile is %v with the lower bound %v, want at least its bound %v", job, c.q, estimate, lower, c.want)
		}
	}
}

// unroundedQuantile interpolates sorted values without rounding.
func unroundedQuantile(sorted []float64, q float64) *big.Float {
	whole, fraction := math.Modf(float64(len(sorted)-1) * q)
	a, b := big.NewFloat(sorted[int(whole)]), big.NewFloat(sorted[min(int(whole)+1, len(sorted)-1)])

	x := new(big.Float).SetPrec(4400).Sub(b, a)
	return x.Mul(x, big.NewFloat(fraction)).Add(x, a)
}

// Most values lie on an edge or one float beside it, where a bound that has moved too far shows.
func TestBounds_HoldForValuesOnEdges(t *testing.T) {
	testenv.Long(t)
	random := rand.New(rand.NewPCG(testenv.Seed(t), 5))
	allEdges := []float64{-2, -1, -0.5, 0, 0.1, 0.5, 1, 2, 10}
	s := newStore(t, window.ForeverTiers())

	valuesByJob := make(map[string][]float64)
	edgesByJob := make(map[string][]float64) // if all senders have these buckets, and no extremes
	for i := range 600 {
		job := fmt.Sprint(i)
		first := random.IntN(len(allEdges) - 1)
		someEdges := func() []float64 {
			return slices.DeleteFunc(slices.Clone(allEdges), func(e float64) bool { return e != 0 && random.IntN(3) == 0 })
		}
		if i%3 == 0 {
			edgesByJob[job] = someEdges()
		}

		var senders []anyHistogram
		for range 1 + random.IntN(3) {
			values := make([]float64, 1+random.IntN(4))
			for k := range values {
				edge := allEdges[first+random.IntN(2)]
				values[k] = []float64{edge, edge, nextFloat(edge), nextFloat(edge), -nextFloat(-edge), edge + random.Float64()}[random.IntN(6)]
			}
			valuesByJob[job] = append(valuesByJob[job], values...)

			withExtremes := classicOf(someEdges(), values...)
			withExtremes.Min, withExtremes.Max = new(slices.Min(values)), new(slices.Max(values))
			withExtremes.Bounds = random.IntN(2) == 0
			kinds := []anyHistogram{
				classicOf(someEdges(), values...), withExtremes, recordedValues(values), nativeOf(0, values...), nativeOf(0.5, values...),
			}
			if edges := edgesByJob[job]; edges != nil {
				kinds = []anyHistogram{classicOf(edges, values...)}
			}
			senders = append(senders, kinds[random.IntN(len(kinds))])
		}
		slices.Sort(valuesByJob[job])
		s.addSenders(job, senders...)
	}

	for _, q := range []float64{0, 0.01, 0.25, 0.5, 0.9, 0.99, 1} {
		lower, estimate, upper := s.quantileByJob("rate", q, "lower"), s.quantileByJob("rate", q, "value"), s.quantileByJob("rate", q, "upper")
		for job, values := range valuesByJob {
			exact := unroundedQuantile(values, q)
			if exact.Cmp(big.NewFloat(lower[job])) < 0 || exact.Cmp(big.NewFloat(upper[job])) > 0 || estimate[job] < lower[job] || estimate[job] > upper[job] {
				t.Errorf("the %v-quantile of %v is %v in [%v, %v], want %.20g", q, values, estimate[job], lower[job], upper[job], exact)
			}

			// The rule "lower bound > edge" fires if the values around the quantile are in buckets above the edge.
			neighbour := values[int(float64(len(values)-1)*q)]
			for _, edge := range edgesByJob[job] {
				if neighbour > edge && lower[job] <= edge {
					t.Errorf("the %v-quantile of %v has the lower bound %v, want more than the edge %v", q, values, lower[job], edge)
				}
			}
		}
	}
}

// The window cuts the bucket of the first value, so the bound is computed from that value, and has no slack.
func TestBounds_OfSumsAndMeansAreRoundedOutward(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 6))
	s := newStore(t, window.Tiers{{Width: window.Minute}})
	sums := make(map[string]*big.Rat)
	for i := range 100 {
		job, sign := fmt.Sprint(i), float64(1-2*(i%2))
		first, second := sign*(1+random.Float64()), sign*random.Float64()
		for at, v := range map[int64]float64{40: first, 41: first, 42: first, 70: second, 71: second} {
			s.add(fmt.Sprintf("lat{job=%q}", job), "a", begin+at, v)
			sums[job] = new(big.Rat).Add(cmp.Or(sums[job], new(big.Rat)), new(big.Rat).SetFloat64(v))
		}
	}

	for function, divisor := range map[string]int64{"histogram_sum": 1, "histogram_avg": 5} {
		for bound, wrongSide := range map[string]int{"lower": 1, "upper": -1} {
			expression := fmt.Sprintf("%s(sum by (job) (increase(lat{dmt_bound=%q}[90s])))", function, bound)
			matrix := matrixOf(s.mustEval(expression, instant(120)))
			if len(matrix) != len(sums) {
				t.Fatalf("%s has %d series, want %d", expression, len(matrix), len(sums))
			}
			for _, series := range matrix {
				truth := new(big.Rat).Quo(sums[series.Metric.Get("job")], big.NewRat(divisor, 1))
				if got := series.Floats[0].F; new(big.Rat).SetFloat64(got).Cmp(truth) == wrongSide {
					t.Errorf("%s = %v, which is no bound of %s", expression, got, truth.FloatString(20))
				}
			}
		}
	}
}
