package window

import (
	"math/big"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Distribution is what results are computed from: a *sketch.Sketch or a
// *sketch.Accumulator.
type Distribution interface {
	quantiler
	Count() uint64
	Min() sketch.Number
	Max() sketch.Number
	Profile() *sketch.Profile
}

// quantiler answers quantiles by each Method: a Distribution or a *sketch.Mixture.
type quantiler interface {
	Quantile(q float64) sketch.Estimate
	NearestRank(q float64) sketch.Estimate
}

// RangeCount is how many values lie in a range, with certain bounds.
type RangeCount struct {
	Range
	sketch.Ranks
}

// Fraction returns the part of n values that a count is, rounded as wanted:
// towards zero, up, or to the nearest float64.
func Fraction(count, n uint64, mode big.RoundingMode) float64 {
	if n == 0 {
		return 0
	}
	z := new(big.Float).SetPrec(53).SetMode(mode)
	f, _ := z.Quo(new(big.Float).SetUint64(count), new(big.Float).SetUint64(n)).Float64()
	return f
}

// StatMeasure is a statistic with the interval certain to hold it.
type StatMeasure struct {
	Stat
	sketch.Measure
}

// statCost is how many estimates a statistic takes the time of, at least.
const statCost = 8

// Estimates returns how many numbers with bounds each result of the query has,
// a statistic counting for the many that it takes the time of.
func (q Query) Estimates() int {
	n := len(q.Quantiles) + len(q.Counts) + statCost*len(q.Stats)
	if q.Weighs() {
		n += len(q.Quantiles) // the pooled ones beside them
	}
	// Of a histogram each edge has one and each bin, one more.
	switch {
	case len(q.Edges) > 0:
		n += 2*len(q.Edges) + 1
	case q.Bins > 0:
		n += 2*q.Bins + 3
	}
	return n
}

// Describe sets what r says of the values in d: count, extremes and the answer
// to each question of q, in the order of the question.
func (q Query) Describe(r *Result, d Distribution) {
	r.Count, r.Min, r.Max, r.Extremes = d.Count(), d.Min(), d.Max(), ExtremesOf(d)
	r.Estimates = q.estimates(d)
	if q.Estimates() == len(q.Quantiles) {
		return
	}
	p := d.Profile()
	for _, c := range q.Counts {
		r.Counts = append(r.Counts, RangeCount{c, p.Between(c.From, c.To, c.OpenFrom, c.OpenTo)})
	}
	for _, s := range q.Stats {
		r.Stats = append(r.Stats, StatMeasure{s, s.of(p)})
	}
	q.describeHistogram(r, d, p)
}

// estimates answers the quantiles of q.
func (q Query) estimates(d quantiler) []QuantileEstimate {
	answer := d.Quantile
	if q.Method == NearestRank {
		answer = d.NearestRank
	}
	list := make([]QuantileEstimate, len(q.Quantiles))
	for i, x := range q.Quantiles {
		list[i] = QuantileEstimate{Q: x, Estimate: answer(x)}
	}
	return list
}
