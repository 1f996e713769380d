package main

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
func summarise(t *rapid.T, values, edges, quantiles []float64) window.Result {
	s := sketch.New(sketch.DefaultPrecision)
	counts := make([]uint64, len(edges)+1)
	for _, v := range values {
		bucket, _ := slices.BinarySearch(edges, v)
		counts[bucket]++
		if err := s.Add(v); err != nil {
			t.Fatal(err)
		}
	}
	if edges != nil {
		var err error
		if s, err = (sketch.Explicit{Edges: edges, Counts: counts}).Sketch(sketch.DefaultPrecision); err != nil {
			t.Fatal(err)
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
// change is never undecided, and no group precedes a worse one.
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

		previousRank, previousRise := 0, math.Inf(1)
		for _, g := range d.groups {
			sides := valuesByRoute[g.labels[0].Value]
			rank, rise := len(verdictsFromWorst), math.Inf(-1)
			for _, c := range g.quantiles {
				checkQuantileDiff(t, c, sides[0], sides[1], edges == nil)

				rank = min(rank, slices.Index([]diffVerdict{"up", "only_in_current", "only_in_base", "undecided", "down"}, c.verdict))
				if c.verdict == diffUp {
					rise = max(rise, (c.current.Float64()-c.base.Float64())/math.Abs(c.base.Float64()))
				}
			}

			if rank < previousRank || rise > previousRise {
				t.Fatalf("%v with the rank %d and the rise %v follows a group with %d and %v", g.labels, rank, rise, previousRank, previousRise)
			}
			previousRank, previousRise = rank, rise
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

func TestDiffResult_TiesGoToTheBusierGroup(t *testing.T) {
	result := func(route string, count uint64, median int64) window.Result {
		e := window.QuantileEstimate{Q: 0.5, Estimate: exactEstimate(sketch.Int(median))}
		return window.Result{Labels: []window.Label{{Name: "route", Value: route}}, Count: count, Estimates: []window.QuantileEstimate{e}}
	}
	d := diffResult{current: diffSide{query: window.Query{Quantiles: []float64{0.5}}}}
	d.current.result.Results = []window.Result{result("/a", 1, 2), result("/b", 900, 2)}
	d.base.result.Results = []window.Result{result("/a", 1, 1), result("/b", 900, 1)}

	if err := d.compare(); err != nil || d.groups[0].labels[0].Value != "/b" {
		t.Errorf("compare() = %v, with %v first, want /b", err, d.groups[0].labels)
	}
}
