package window

import (
	"math/big"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Distribution is the merged data from which a Result is computed. *sketch.Sketch and
// *sketch.Accumulator implement it.
type Distribution interface {
	quantileEstimator
	Count() uint64
	Min() sketch.Number
	Max() sketch.Number
	Profile() *sketch.Profile
}

// quantileEstimator estimates quantiles by each Method. A Distribution and a *sketch.Mixture
// implement it.
type quantileEstimator interface {
	Quantile(q float64) sketch.Estimate
	NearestRank(q float64) sketch.Estimate
}

// RangeCount is the number of values in a range, with certified bounds.
type RangeCount struct {
	Range
	sketch.Ranks
}

// Fraction returns count/n as a float64, rounded in the given mode. It returns 0 if n is 0.
func Fraction(count, n uint64, mode big.RoundingMode) float64 {
	if n == 0 {
		return 0
	}
	z := new(big.Float).SetPrec(53).SetMode(mode)
	f, _ := z.Quo(new(big.Float).SetUint64(count), new(big.Float).SetUint64(n)).Float64()
	return f
}

// StatMeasure is the estimate of a statistic, with its certified interval.
type StatMeasure struct {
	Stat
	sketch.Measure
}

// statCostInEstimates is the cost that a statistic is charged, as a number of quantile estimates.
const statCostInEstimates = 8

// Estimates returns the cost of computing one result of the query, counted in estimates such as a
// quantile or a bin count. A statistic such as the mean is slower, and counts as several.
func (q Query) Estimates() int {
	n := len(q.Quantiles) + len(q.Counts) + statCostInEstimates*len(q.Stats)
	if q.Weighs() {
		n += len(q.Quantiles) // a query that weights nodes also returns each quantile unweighted, in Votes.Pooled
	}
	// A histogram with k edges needs 2k+1 estimates: k cumulative counts, and k+1 bin counts.
	switch {
	case len(q.Edges) > 0:
		n += 2*len(q.Edges) + 1
	case q.Bins > 0:
		n += 2*q.Bins + 3
	}
	return n
}

// Describe fills in r from the values in d: the count, the extremes, and every estimate that q
// requests, in the order of the query.
func (q Query) Describe(r *Result, d Distribution) {
	r.Count, r.Min, r.Max, r.Extremes = d.Count(), d.Min(), d.Max(), ExtremesOf(d)
	r.Estimates = q.estimateQuantiles(d)
	if q.Estimates() == len(q.Quantiles) {
		return
	}
	p := d.Profile()
	for _, c := range q.Counts {
		r.Counts = append(r.Counts, RangeCount{c, p.Between(c.From, c.To, c.OpenFrom, c.OpenTo)})
	}
	for _, s := range q.Stats {
		r.Stats = append(r.Stats, StatMeasure{s, s.compute(p)})
	}
	q.buildHistogram(r, d, p)
}

// estimateQuantiles estimates the quantiles of q from d.
func (q Query) estimateQuantiles(d quantileEstimator) []QuantileEstimate {
	estimate := d.Quantile
	if q.Method == NearestRank {
		estimate = d.NearestRank
	}
	list := make([]QuantileEstimate, len(q.Quantiles))
	for i, x := range q.Quantiles {
		list[i] = QuantileEstimate{Q: x, Estimate: estimate(x)}
	}
	return list
}
