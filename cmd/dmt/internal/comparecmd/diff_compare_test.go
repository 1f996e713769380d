package comparecmd

import (
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// drawGroupValues returns the sorted values of a group on one side, which may be none.
func drawGroupValues(t *rapid.T, centre float64, isWhole bool) []float64 {
	random := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
	centre *= rapid.SampledFrom([]float64{1, 1, 1.002, 1.01, 0.9, 1.5, 8, -1}).Draw(t, "factor")
	spread := rapid.SampledFrom([]float64{0, 0.01, 0.5}).Draw(t, "spread")

	values := make([]float64, rapid.SampledFrom([]int{0, 1, 2, 30, 300}).Draw(t, "count"))
	for i := range values {
		values[i] = centre * math.Exp(spread*random.NormFloat64())
		if isWhole {
			values[i] = math.Round(values[i])
		}
	}
	slices.Sort(values)
	return values
}

// summarise returns the result of a query for sorted values. With edges, they arrive in a classic histogram.
func summarise(t fataler, values, edges, quantiles []float64) window.Result {
	s := sketch.New(sketch.DefaultPrecision)
	counts := make([]uint64, len(edges)+1)
	for _, v := range values {
		bucket, _ := slices.BinarySearch(edges, v)
		counts[bucket]++
		if err := s.Add(v); err != nil {
			t.Fatalf("%v", err)
		}
	}
	if edges != nil {
		var err error
		if s, err = (sketch.Explicit{Edges: edges, Counts: counts}).Sketch(sketch.DefaultPrecision); err != nil {
			t.Fatalf("%v", err)
		}
	}

	r := window.Result{Node: window.AllNodes, Count: s.Count()}
	for _, q := range quantiles {
		r.Estimates = append(r.Estimates, window.QuantileEstimate{Q: q, Estimate: s.Quantile(q)})
	}
	return r
}

// exactQuantile interpolates between sorted values without rounding.
func exactQuantile(values []float64, q float64) *big.Rat {
	below, fraction := math.Modf(float64(len(values)-1) * q) // exact for the quantiles of the test
	x := new(big.Rat).SetFloat64(values[int(below)])
	if fraction == 0 {
		return x
	}
	gap := new(big.Rat).Sub(new(big.Rat).SetFloat64(values[int(below)+1]), x)
	return x.Add(x, gap.Mul(gap, new(big.Rat).SetFloat64(fraction)))
}

// Every group of either side appears once. Its verdicts, differences and ratios agree with its exact quantiles, a clear
// change is never undecided, and no group precedes one with a worse verdict.
func TestDiffResult_AgreesWithExactValues(t *testing.T) {
	quantiles := []float64{0, 0.5, 0.875, 1}
	rapid.Check(t, func(t *rapid.T) {
		edges := rapid.SampledFrom([][]float64{nil, nil, {0.1, 1, 5, 50, 100}}).Draw(t, "edges")
		d := diffResult{current: diffSide{query: window.Query{Quantiles: quantiles}}}
		valuesByRoute := make(map[string][2][]float64)

		for i := range rapid.IntRange(1, 8).Draw(t, "groups") {
			route := fmt.Sprint("/", i)
			centre := rapid.SampledFrom([]float64{0, 0.03, 1, 7, 90, 1e6, -40}).Draw(t, "centre")
			isWhole := rapid.Bool().Draw(t, "whole")
			sides := [2][]float64{drawGroupValues(t, centre, isWhole), drawGroupValues(t, centre, isWhole)}

			for j, answer := range []*window.Answer{&d.current.result, &d.base.result} {
				if len(sides[j]) > 0 {
					r := summarise(t, sides[j], edges, quantiles)
					r.Labels = []window.Label{{Name: "route", Value: route}}
					answer.Results = append(answer.Results, r)
					valuesByRoute[route] = sides
				}
			}
		}

		if err := d.compare(); err != nil || len(d.groups) != len(valuesByRoute) {
			t.Fatalf("got %d groups, %v, want %d", len(d.groups), err, len(valuesByRoute))
		}

		previousRank := 0
		for _, g := range d.groups {
			sides := valuesByRoute[g.labels[0].Value]
			rank := len(verdictsFromWorst)
			for _, c := range g.quantiles {
				checkQuantileDiff(t, c, sides[0], sides[1], edges == nil)
				rank = min(rank, slices.Index([]diffVerdict{"up", "only_in_current", "only_in_base", "undecided", "down"}, c.verdict))
			}

			if rank < previousRank {
				t.Fatalf("%v with the rank %d follows a group with %d", g.labels, rank, previousRank)
			}
			previousRank = rank
		}
	})
}

// checkQuantileDiff compares c with the sorted values of both sides. isFine is false for classic histograms.
func checkQuantileDiff(t *rapid.T, c quantileDiff, current, base []float64, isFine bool) {
	if len(current) == 0 || len(base) == 0 {
		if (c.verdict == diffOnlyInBase) != (len(current) == 0) || (c.verdict == diffOnlyInCurrent) != (len(base) == 0) || c.difference != nil {
			t.Fatalf("%d values against %d are %s, with the difference %v", len(current), len(base), c.verdict, c.difference)
		}
		return
	}

	x, y := exactQuantile(current, c.q), exactQuantile(base, c.q)
	exact := map[int]diffVerdict{1: diffUp, 0: diffUndecided, -1: diffDown}[x.Cmp(y)]
	xf, _ := x.Float64()
	yf, _ := y.Float64()
	isClear := isFine && math.Abs(xf-yf) > 0.012*max(math.Abs(xf), math.Abs(yf))
	if c.verdict != exact && (c.verdict != diffUndecided || isClear) {
		t.Fatalf("the quantile %v went from %v to %v, which is called %s", c.q, yf, xf, c.verdict)
	}

	checkContains(t, "difference", c.difference, new(big.Rat).Sub(x, y))
	if c.ratio != nil {
		checkContains(t, "ratio", c.ratio, new(big.Rat).Quo(x, y))
	}
}

// routeChange describes the log-normal latencies of a route on both sides.
type routeChange struct {
	route         string
	count         int
	base, current float64 // medians
}

// orderOfRoutes returns the routes in the order of a diff of their medians.
func orderOfRoutes(t *testing.T, random *rand.Rand, sigma float64, edges []float64, changes []routeChange) (routes []string) {
	d := diffResult{current: diffSide{query: window.Query{Quantiles: []float64{0.5}}}}
	for _, c := range changes {
		add := func(to *window.Answer, median float64) {
			values := make([]float64, c.count)
			for i := range values {
				values[i] = median * math.Exp(sigma*random.NormFloat64())
			}
			r := summarise(t, values, edges, []float64{0.5})
			r.Labels = []window.Label{{Name: "route", Value: c.route}}
			to.Results = append(to.Results, r)
		}
		add(&d.base.result, c.base)
		add(&d.current.result, c.current)
	}

	if err := d.compare(); err != nil {
		t.Fatal(err)
	}
	for _, g := range d.groups {
		routes = append(routes, g.labels[0].Value)
	}
	return routes
}

func TestDiffResult_WorstComesFirst(t *testing.T) {
	f := func(edges []float64, worstFirst ...routeChange) {
		t.Helper()
		var want []string
		for _, c := range worstFirst {
			want = append(want, c.route)
		}

		slices.Reverse(worstFirst)
		if got := orderOfRoutes(t, rand.New(rand.NewPCG(1, 1)), 0, edges, worstFirst); !slices.Equal(got, want) {
			t.Errorf("got the order %q, want %q", got, want)
		}
	}
	f(nil, routeChange{"from zero", 300, 0, 1}, routeChange{"idle but hung", 3, 10, 3000}, routeChange{"slower", 300, 10, 15},
		routeChange{"busy", 30_000, 10, 13}, routeChange{"negative", 300, -10, -9}, routeChange{"faster", 300, 10, 9}, routeChange{"fastest", 300, 10, 1})

	// The estimate of an open interval is only its edge. Within buckets, many groups have the same ratio.
	f([]float64{1, 2, 5, 10}, routeChange{"beyond the edge", 300, 7, 600}, routeChange{"busy", 9000, 1.9, 2.1},
		routeChange{"quiet", 3000, 1.9, 2.1}, routeChange{"stuck", 300, 11, 900}, routeChange{"same", 300, 3, 3})
}

// Among 99 unchanged routes with few values, about half are up, and many by more than the route that is slower.
func TestDiffResult_ChanceDoesNotBuryARegression(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 2))
		changes := []routeChange{{"/pay", 2000, 90, 135}}
		for i := range 99 {
			changes = append(changes, routeChange{fmt.Sprint("/", i), []int{1, 3, 10, 30, 100}[i%5], 40, 40})
		}

		if place := 1 + slices.Index(orderOfRoutes(t, random, 0.6, nil, changes), "/pay"); place > 3 {
			t.Errorf("seed %d: /pay has place %d, want one of the first three", seed, place)
		}
	}
}
