package promql

import (
	"errors"
	"math"
	"slices"

	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// This file computes the values of a sketch query, and their bounds.
//
// A requested window may begin or end in the middle of a stored time bucket. Its exact values are
// then unknown, so two other windows are used. The "inner" window consists of the buckets entirely
// inside it, and the "outer" window of all buckets that it overlaps. The requested window has all
// values of the inner window, and at most the values of the outer window.
//
// Nothing is known about expired values. Estimates leave them out, and bounds allow for any values
// in their place.

// planSubexpr returns the function that computes the series of a sketch query, or that fetches them from
// the upstream Prometheus if sketches cannot. isRoot is true if p is the whole expression.
func (v *evaluation) planSubexpr(p subexpr, isRoot bool) (seriesFunc, error) {
	r := p.sketchQuery
	compute, err := v.planConsistentSeries(r, isRoot)
	return func() ([]prom.Series, error) {
		series, err := compute()
		if errors.Is(err, errNodesCollide) {
			if _, err := v.assignToUpstreamOrReject(*p.expr, err.Error()); err != nil {
				return nil, err
			}
			return v.upstreamSeries(v.ctx, *p.expr, p.instants)
		}
		if r.coverage != nil && v.readsOtherMetrics() {
			removeExternalLabels(series, r.coverage.External)
		}
		return series, err
	}, err
}

func (v *evaluation) planSeries(r *sketchQuery, isRoot bool) (seriesFunc, error) {
	switch r.resultKind {
	case kindCount:
		return planFloatSeries(v, r, r.countCalculator()), nil
	case kindSum:
		return planFloatSeries(v, r, r.sumCalculator()), nil
	case kindMean:
		return planFloatSeries(v, r, r.meanCalculator()), nil
	case kindFraction:
		return r.planFractionSeries(v), nil
	case kindQuantile:
		return r.planQuantileSeries(v), nil
	case kindPresence:
		return planFloatSeries(v, r, constantCalculator(1, 1)), nil
	}
	return v.planBucketSeries(r, isRoot)
}

// constantCalculator returns a calculator with two fixed results: one for windows with data, and
// one for empty windows.
func constantCalculator(value, valueIfEmpty float64) windowResultCalculator[bool] {
	return windowResultCalculator[bool]{
		summarise: func(float64, []float64) bool { return true },
		computeValue: func(found, _ bool, _ *windowWithStoredSpans) float64 {
			if found {
				return value
			}
			return valueIfEmpty
		},
	}
}

// partialBucketFraction measures how much the requested window covers of the time buckets at its
// two ends. It returns the covered time as a fraction, counting only the buckets that are partly
// covered.
func (c *windowWithStoredSpans) partialBucketFraction() float64 {
	if !c.isWidened() {
		return 1
	}
	return float64(c.requested.Intersect(c.Outer).Seconds()-c.Inner.Seconds()) / float64(c.Outer.Seconds()-c.Inner.Seconds())
}

// applyRateAndConstantFactors finishes the calculation for a count or sum. For rate and irate, it
// divides by the window length. It then applies the expression's constant factors, such as "* 100".
func (r *sketchQuery) applyRateAndConstantFactors(amount float64, w *windowWithStoredSpans) float64 {
	if r.rateFunction != "increase" {
		amount /= float64(w.requested.Seconds())
	}
	return amount * r.resultMultiplier / r.resultDivisor
}

// prorateCountToWindow estimates the count in a window that covers some time buckets only in part.
// If r selects a bound, it returns that bound instead. It is given two counts: outer includes the
// partly covered buckets, and inner excludes them.
func (r *sketchQuery) prorateCountToWindow(outer, inner float64, w *windowWithStoredSpans) float64 {
	most := outer
	if w.Expired {
		most = math.Inf(1)
	}
	return r.applyRateAndConstantFactors(r.estimateOrBound.Pick(inner, inner+w.partialBucketFraction()*(outer-inner), most), w)
}

func (r *sketchQuery) countCalculator() windowResultCalculator[float64] {
	return windowResultCalculator[float64]{
		scanNeeds:    scanNeeds{needsFullyCoveredBuckets: r.estimateOrBound != evaluate.Upper},
		summarise:    func(_ float64, columns []float64) float64 { return columns[0] },
		computeValue: r.prorateCountToWindow,
		addWeighted:  addCounts,
	}
}

// sumOrMeanStats holds the inputs for computing a sum or a mean over a window.
type sumOrMeanStats struct {
	sumOrMean float64 // the sum or the mean, as an estimate or as a bound
	count     float64 // number of values

	// worstCaseValue is the smallest value in the window if a lower bound is requested, and the
	// largest if an upper bound is requested.
	worstCaseValue float64
}

func (r *sketchQuery) sumOrMeanStatsOf(count float64, columns []float64) sumOrMeanStats {
	s := sumOrMeanStats{sumOrMean: columns[0], count: count}
	n := len(columns)
	if r.estimateOrBound != evaluate.Estimate {
		s.worstCaseValue = r.estimateOrBound.Pick(columns[n-2], 0, columns[n-1])
	}
	return s
}

// statNeeds returns the needs of a sum or a mean.
func (r *sketchQuery) statNeeds(s window.Stat) scanNeeds {
	isBound := r.estimateOrBound != evaluate.Estimate
	return scanNeeds{
		query: window.Query{Stats: []window.Stat{s}}, extremes: isBound, needsFullyCoveredBuckets: isBound || s.Kind == window.Sum,
	}
}

// resultWhenUnknown returns the result for a window whose values are unknown. A lower bound is then
// -Inf, an upper bound is +Inf, and an estimate is NaN.
func (r *sketchQuery) resultWhenUnknown() float64 {
	return r.estimateOrBound.Pick(math.Inf(-1), math.NaN(), math.Inf(1))
}

func (r *sketchQuery) sumCalculator() windowResultCalculator[sumOrMeanStats] {
	return windowResultCalculator[sumOrMeanStats]{
		scanNeeds: r.statNeeds(window.Stat{Kind: window.Sum}), summarise: r.sumOrMeanStatsOf, addWeighted: r.addSums,
		computeValue: func(outer, inner sumOrMeanStats, w *windowWithStoredSpans) float64 {
			total := inner.sumOrMean
			switch additional := outer.count - inner.count; {
			case r.estimateOrBound == evaluate.Estimate:
				total += w.partialBucketFraction() * (outer.sumOrMean - inner.sumOrMean)
			case w.Expired:
				total = r.resultWhenUnknown()
			case additional > 0:
				worst := r.estimateOrBound.Pick(min(0, outer.worstCaseValue), 0, max(0, outer.worstCaseValue))
				total = r.estimateOrBound.AddProduct(total, additional, worst)
			}
			return r.applyRateAndConstantFactors(total, w)
		},
	}
}

func (r *sketchQuery) meanCalculator() windowResultCalculator[sumOrMeanStats] {
	return windowResultCalculator[sumOrMeanStats]{
		scanNeeds: r.statNeeds(window.Stat{Kind: window.Mean}), summarise: r.sumOrMeanStatsOf, addWeighted: r.addMeans,
		computeValue: func(outer, inner sumOrMeanStats, w *windowWithStoredSpans) float64 {
			switch additional := outer.count - inner.count; {
			case r.estimateOrBound != evaluate.Estimate && w.Expired:
				return r.resultWhenUnknown()
			case outer.count == 0:
				return math.NaN()
			case additional <= 0:
				return inner.sumOrMean
			// The window covers some time buckets only in part. In the worst case, all their values
			// lie in the window and equal the minimum (for a lower bound) or the maximum (for an
			// upper bound).
			default:
				b := r.estimateOrBound
				innerSum := b.AddProduct(0, inner.count, inner.sumOrMean)
				return b.Divide(b.AddProduct(innerSum, additional, outer.worstCaseValue), outer.count)
			}
		},
	}
}

// fractionCounts holds the numerator and denominator of histogram_fraction. The numerator is an
// estimate, a lower bound or an upper bound, as the selector requests.
type fractionCounts struct{ countInRange, totalCount float64 }

// planFractionSeries plans histogram_fraction: the fraction of the values in (from, to].
func (r *sketchQuery) planFractionSeries(v *evaluation) seriesFunc {
	from, to := r.histogramFunctionArgs[0], r.histogramFunctionArgs[1]
	switch {
	case math.IsNaN(from) || math.IsNaN(to):
		return planFloatSeries(v, r, constantCalculator(math.NaN(), math.NaN()))
	case from >= to:
		return planFloatSeries(v, r, constantCalculator(0, math.NaN()))
	}
	counts := []window.Range{{From: floatToReal(from), To: floatToReal(to), OpenFrom: true, OpenTo: math.IsInf(to, 1)}}
	return planFloatSeries(v, r, windowResultCalculator[fractionCounts]{
		scanNeeds:   scanNeeds{query: window.Query{Counts: counts}, needsFullyCoveredBuckets: r.estimateOrBound != evaluate.Estimate},
		summarise:   func(count float64, columns []float64) fractionCounts { return fractionCounts{columns[0], count} },
		addWeighted: addFractionCounts,
		computeValue: func(outer, inner fractionCounts, w *windowWithStoredSpans) float64 {
			if r.estimateOrBound != evaluate.Estimate && w.Expired {
				return r.estimateOrBound.Pick(0, 0, 1)
			}
			additional := max(0, outer.totalCount-inner.totalCount)
			return (inner.countInRange + r.estimateOrBound.Pick(0, 0, additional)) / (inner.totalCount + additional)
		},
	})
}

func floatToReal(f float64) sketch.Real {
	if n, err := sketch.Float(f); err == nil {
		return n.Real()
	}
	return sketch.Inf(int(math.Copysign(1, f)))
}

// quantileMethod chooses how quantiles are computed: by nearest rank for irate, and by linear
// interpolation otherwise. A window of irate has few values, so interpolation could differ greatly
// from Prometheus' result.
func (r *sketchQuery) quantileMethod() window.Method {
	if r.rateFunction == "irate" {
		return window.NearestRank
	}
	return window.Linear
}

func (r *sketchQuery) planQuantileSeries(v *evaluation) seriesFunc {
	q := r.histogramFunctionArgs[0]
	if !(q >= 0 && q <= 1) {
		v.Warn("the quantile %v is not between 0 and 1", q)
		beyond := q * math.Inf(1)
		return planFloatSeries(v, r, constantCalculator(beyond, beyond))
	}
	if r.resultMultiplier == 0 { // multiplying by 0 leaves an empty histogram
		return planFloatSeries(v, r, constantCalculator(math.NaN(), math.NaN()))
	}
	if r.estimateOrBound != evaluate.Estimate {
		return planFloatSeries(v, r, r.quantileBoundCalculator(q))
	}
	type quantile struct {
		value float64
		found bool
	}
	return planFloatSeries(v, r, windowResultCalculator[quantile]{
		scanNeeds: scanNeeds{query: window.Query{Quantiles: []float64{q}, Method: r.quantileMethod()}},
		summarise: func(_ float64, columns []float64) quantile { return quantile{columns[0], true} },
		computeValue: func(outer, _ quantile, _ *windowWithStoredSpans) float64 {
			if !outer.found {
				return math.NaN()
			}
			return outer.value
		},
	})
}

// outsideFractions lists guesses for the fraction of the queried values that lie outside the
// requested window. The bounds of a quantile depend on this fraction, but it is known only after
// the query. The query therefore computes a bound for every guess. More guesses would give tighter
// bounds, but take longer.
var outsideFractions = [...]float64{0, 0.002, 0.02, 0.1, 0.3, 1}

// quantileBounds holds one bound of a quantile for each guess in outsideFractions. A bound is valid
// if its guess is at least the true fraction.
type quantileBounds struct {
	count           float64
	candidateBounds [len(outsideFractions)]float64
	unreadCount     float64 // number of values that may belong to the window, but are stored after it
	extreme         float64 // bound of the minimum or maximum, including the unread values
}

// quantileBoundCalculator computes the lower or upper bound of the q-quantile in the requested
// window.
//
// The query reads whole time buckets, so some values may lie outside the window. Suppose that it
// reads n values, of which at most e lie outside. Removing them lowers any other value's rank by at
// most e. With f = e/(n-1), the bounds are therefore these quantiles of all n values:
//
//	lower: q - q*f
//	upper: q + (1-q)*f
//
// The window may also have up to u unread values, of gaps that end after it. In the worst case they
// all lie beyond the bound. They then count like u*(1-q)/q more values in e for the lower bound,
// and u*q/(1-q) for the upper. If f exceeds 1, the bound is the extreme of all values.
func (r *sketchQuery) quantileBoundCalculator(q float64) windowResultCalculator[quantileBounds] {
	var calc windowResultCalculator[quantileBounds]
	calc.query.Method, calc.needsFullyCoveredBuckets = r.quantileMethod(), true
	for _, f := range outsideFractions {
		calc.query.Quantiles = append(calc.query.Quantiles, r.estimateOrBound.Pick(q-q*f, q, min(1, q+(1-q)*f)))
	}
	calc.summarise = func(count float64, columns []float64) quantileBounds {
		b := quantileBounds{count: count}
		copy(b.candidateBounds[:], columns)
		b.extreme = b.candidateBounds[len(outsideFractions)-1]
		return b
	}
	calc.addWeighted = r.addQuantileBounds
	calc.computeValue = func(outer, inner quantileBounds, w *windowWithStoredSpans) float64 {
		switch {
		case w.Expired:
			return r.resultWhenUnknown()
		case outer.count+outer.unreadCount == 0:
			return math.NaN()
		}
		outside := outer.count - inner.count
		if outer.unreadCount > 0 {
			outside += outer.unreadCount * r.estimateOrBound.Pick((1-q)/q, 0, q/(1-q))
		}
		if outside > outer.count-1 {
			return outer.extreme
		}
		uncertain := outside / max(1, outer.count-1)
		return outer.candidateBounds[slices.IndexFunc(outsideFractions[:], func(f float64) bool { return f >= uncertain })]
	}
	return calc
}
