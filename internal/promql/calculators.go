package promql

import (
	"context"
	"errors"
	"math"
	"slices"

	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// This file computes the values of a sketch query, and their bounds.
//
// A requested window may cut through stored time buckets. The "inner" window consists of the
// buckets entirely inside the requested window. The "outer" window consists of all buckets that it
// overlaps. The requested window holds all inner values, plus an unknown subset of the additional
// outer values. If a window reaches past the retention cutoff, the expired values have no bounds.
// Estimates never exceed the stored counts.

// evaluateSubexpr returns the series of a subexpression, from sketches or from the upstream
// Prometheus. isRoot is true if p is the whole expression.
func (v *evaluation) evaluateSubexpr(p subexpr, isRoot bool) ([]prom.Series, error) {
	r := p.sketchQuery
	if r == nil {
		return v.upstreamSeries(v.ctx, *p.expr, p.instants)
	}
	series, err := v.computeSeries(r, isRoot)
	if errors.Is(err, errNodesCollide) {
		if _, err := v.assignToUpstreamOrReject(*p.expr, err.Error()); err != nil {
			return nil, err
		}
		return v.upstreamSeries(v.ctx, *p.expr, p.instants)
	}
	if err != nil || len(series) > 0 {
		return series, err
	}
	if v.fallBackToUpstream(r, func(ctx context.Context) (found bool, err error) {
		series, err = v.upstreamSeries(ctx, *p.expr, p.instants)
		return len(series) > 0, err
	}) {
		// The upstream evaluated the whole subexpression, so the local engine must not apply its
		// outer function, such as absent, again.
		r.wrapResult = nil
	}
	return series, v.ctx.Err()
}

func (v *evaluation) computeSeries(r *sketchQuery, isRoot bool) ([]prom.Series, error) {
	switch r.resultKind {
	case kindCount:
		return computeFloatSeries(v, r, r.countCalculator())
	case kindSum:
		return computeFloatSeries(v, r, r.sumCalculator())
	case kindMean:
		return computeFloatSeries(v, r, r.meanCalculator())
	case kindFraction:
		return r.fractionSeries(v)
	case kindQuantile:
		return r.quantileSeries(v)
	case kindPresence:
		return computeFloatSeries(v, r, newConstantResultCalculator(1, 1))
	}
	return v.bucketSeries(r, isRoot)
}

func computeFloatSeries[R any](v *evaluation, r *sketchQuery, calc windowResultCalculator[R, float64]) ([]prom.Series, error) {
	groups, err := runSketchQuery(v, r, calc)
	series := make([]prom.Series, len(groups))
	for i, g := range groups {
		series[i] = groupToSeries(g, r.instants, func(value float64) float64 { return value })
		groups[i].samples = nil
	}
	return series, err
}

func groupToSeries[V any](g labelGroup[V], at Instants, number func(V) float64) prom.Series {
	points := make([]prom.FPoint, len(g.samples))
	for i, s := range g.samples {
		points[i] = prom.FPoint{T: at.At(s.stepIndex), F: number(s.value)}
	}
	return prom.Series{Metric: g.labels, Floats: points}
}

// newConstantResultCalculator returns a calculator whose result depends only on whether a window
// has data. The result is the first argument if it does, and valueIfEmpty otherwise.
func newConstantResultCalculator(value, valueIfEmpty float64) windowResultCalculator[bool, float64] {
	return windowResultCalculator[bool, float64]{
		reduceResult: func(*window.Result) bool { return true },
		computeValue: func(found, _ bool, _ windowWithStoredSpans) float64 {
			if found {
				return value
			}
			return valueIfEmpty
		},
	}
}

// edgeBucketFractionInWindow applies to a window that cuts through time buckets at its ends. It
// returns the fraction of those buckets' time that lies inside the requested window.
func (c windowWithStoredSpans) edgeBucketFractionInWindow() float64 {
	if !c.isWidened() {
		return 1
	}
	return float64(c.requested.Intersect(c.Outer).Seconds()-c.Inner.Seconds()) / float64(c.Outer.Seconds()-c.Inner.Seconds())
}

// applyRateAndConstantFactors converts a count or sum to the result of r. It divides by the window
// length for rate and irate, and applies the constant factors.
func (r *sketchQuery) applyRateAndConstantFactors(amount float64, w windowWithStoredSpans) float64 {
	if r.rateFunction != "increase" {
		amount /= float64(w.requested.Seconds())
	}
	return amount * r.resultMultiplier / r.resultDivisor
}

// prorateCountToWindow returns the count for the requested window: an estimate, a lower bound or an
// upper bound, as r.bound selects. The argument outer is the count in all time buckets that overlap
// the window. The argument inner is the count in the buckets that lie entirely inside the window.
func (r *sketchQuery) prorateCountToWindow(outer, inner float64, w windowWithStoredSpans) float64 {
	most := outer
	if w.Expired {
		most = math.Inf(1)
	}
	return r.applyRateAndConstantFactors(r.estimateOrBound.pickEstimateOrBound(inner, inner+w.edgeBucketFractionInWindow()*(outer-inner), most), w)
}

func (r *sketchQuery) countCalculator() windowResultCalculator[float64, float64] {
	return windowResultCalculator[float64, float64]{
		reduceResult:             func(result *window.Result) float64 { return float64(result.Count) },
		needsFullyCoveredBuckets: r.estimateOrBound != upperBound,
		computeValue:             r.prorateCountToWindow,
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

func (r *sketchQuery) sumOrMeanStatsOf(result *window.Result) sumOrMeanStats {
	s := result.Stats[0]
	least, greatest := extremesOf(result)
	return sumOrMeanStats{r.estimateOrBound.pickEstimateOrBound(s.Lower.Float64(), s.Value.Float64(), s.Upper.Float64()), float64(result.Count), r.estimateOrBound.pickEstimateOrBound(least, 0, greatest)}
}

// resultWhenUnknown returns the result for a window whose values are unknown. A lower bound is then
// -Inf, an upper bound is +Inf, and an estimate is NaN.
func (r *sketchQuery) resultWhenUnknown() float64 {
	return r.estimateOrBound.pickEstimateOrBound(math.Inf(-1), math.NaN(), math.Inf(1))
}

func (r *sketchQuery) sumCalculator() windowResultCalculator[sumOrMeanStats, float64] {
	return windowResultCalculator[sumOrMeanStats, float64]{
		query: window.Query{Stats: []window.Stat{{Kind: window.Sum}}}, reduceResult: r.sumOrMeanStatsOf, needsFullyCoveredBuckets: true,
		computeValue: func(outer, inner sumOrMeanStats, w windowWithStoredSpans) float64 {
			total := inner.sumOrMean
			switch additional := outer.count - inner.count; {
			case r.estimateOrBound == estimate:
				total += w.edgeBucketFractionInWindow() * (outer.sumOrMean - inner.sumOrMean)
			case w.Expired:
				total = r.resultWhenUnknown()
			case additional > 0:
				total += additional * r.estimateOrBound.pickEstimateOrBound(min(0, outer.worstCaseValue), 0, max(0, outer.worstCaseValue))
			}
			return r.applyRateAndConstantFactors(total, w)
		},
	}
}

func (r *sketchQuery) meanCalculator() windowResultCalculator[sumOrMeanStats, float64] {
	return windowResultCalculator[sumOrMeanStats, float64]{
		query: window.Query{Stats: []window.Stat{{Kind: window.Mean}}}, reduceResult: r.sumOrMeanStatsOf, needsFullyCoveredBuckets: r.estimateOrBound != estimate,
		computeValue: func(outer, inner sumOrMeanStats, w windowWithStoredSpans) float64 {
			switch additional := outer.count - inner.count; {
			case r.estimateOrBound != estimate && w.Expired:
				return r.resultWhenUnknown()
			case outer.count == 0:
				return math.NaN()
			case additional <= 0:
				return inner.sumOrMean
			// Assume the worst about the time buckets that the window cuts through: all their
			// values lie in the window, and each equals the minimum (for a lower bound) or the
			// maximum (for an upper bound).
			default:
				return (inner.count*inner.sumOrMean + additional*outer.worstCaseValue) / outer.count
			}
		},
	}
}

// fractionCounts holds the numerator and denominator of histogram_fraction. The numerator is an
// estimate, a lower bound or an upper bound, as the selector requests.
type fractionCounts struct{ countInRange, totalCount float64 }

// fractionSeries evaluates histogram_fraction: the fraction of the values in (from, to].
func (r *sketchQuery) fractionSeries(v *evaluation) ([]prom.Series, error) {
	from, to := r.histogramFunctionArgs[0], r.histogramFunctionArgs[1]
	switch {
	case math.IsNaN(from) || math.IsNaN(to):
		return computeFloatSeries(v, r, newConstantResultCalculator(math.NaN(), math.NaN()))
	case from >= to:
		return computeFloatSeries(v, r, newConstantResultCalculator(0, math.NaN()))
	}
	return computeFloatSeries(v, r, windowResultCalculator[fractionCounts, float64]{
		query: window.Query{Counts: []window.Range{{From: floatToReal(from), To: floatToReal(to), OpenFrom: true, OpenTo: math.IsInf(to, 1)}}},
		reduceResult: func(result *window.Result) fractionCounts {
			return fractionCounts{r.pickRangeCount(result.Counts[0]), float64(result.Count)}
		},
		needsFullyCoveredBuckets: r.estimateOrBound != estimate,
		computeValue: func(outer, inner fractionCounts, w windowWithStoredSpans) float64 {
			if r.estimateOrBound != estimate && w.Expired {
				return r.estimateOrBound.pickEstimateOrBound(0, 0, 1)
			}
			additional := max(0, outer.totalCount-inner.totalCount)
			return (inner.countInRange + r.estimateOrBound.pickEstimateOrBound(0, 0, additional)) / (inner.totalCount + additional)
		},
	})
}

func (r *sketchQuery) pickRangeCount(c window.RangeCount) float64 {
	return r.estimateOrBound.pickEstimateOrBound(float64(c.Lower), float64(c.Value), float64(c.Upper))
}

func floatToReal(f float64) sketch.Real {
	if n, err := sketch.Float(f); err == nil {
		return n.Real()
	}
	return sketch.Inf(int(math.Copysign(1, f)))
}

// quantileMethod returns the quantile definition: nearest rank for irate, and linear interpolation
// otherwise. The short window of irate has few values. Interpolating between two distant values
// would give a result far from the one that Prometheus computes.
func (r *sketchQuery) quantileMethod() window.Method {
	if r.rateFunction == "irate" {
		return window.NearestRank
	}
	return window.Linear
}

func (r *sketchQuery) quantileSeries(v *evaluation) ([]prom.Series, error) {
	q := r.histogramFunctionArgs[0]
	if !(q >= 0 && q <= 1) {
		v.Warn("the quantile %v is not between 0 and 1", q)
		beyond := q * math.Inf(1)
		return computeFloatSeries(v, r, newConstantResultCalculator(beyond, beyond))
	}
	if r.resultMultiplier == 0 { // multiplying by 0 leaves an empty histogram
		return computeFloatSeries(v, r, newConstantResultCalculator(math.NaN(), math.NaN()))
	}
	if r.estimateOrBound != estimate {
		return computeFloatSeries(v, r, r.quantileBoundCalculator(q))
	}
	type quantile struct {
		value float64
		found bool
	}
	return computeFloatSeries(v, r, windowResultCalculator[quantile, float64]{
		query:        window.Query{Quantiles: []float64{q}, Method: r.quantileMethod()},
		reduceResult: func(result *window.Result) quantile { return quantile{result.Estimates[0].Float64(), true} },
		computeValue: func(outer, _ quantile, _ windowWithStoredSpans) float64 {
			if !outer.found {
				return math.NaN()
			}
			return outer.value
		},
	})
}

// uncertainFractions serves to bound a quantile when the window was widened to whole time buckets.
// Some fraction of the values read then lies outside the requested window. That fraction is known
// only after the query, so the query computes a bound for each fraction in this list. A longer list
// would give tighter bounds, but take longer.
var uncertainFractions = [...]float64{0, 0.002, 0.02, 0.1, 0.3, 1}

// quantileBounds holds candidates for the lower or upper bound of a quantile. Candidate i is valid
// if at most uncertainFractions[i] of the values lie outside the requested window.
type quantileBounds struct {
	count           float64
	candidateBounds [len(uncertainFractions)]float64
}

// quantileBoundCalculator computes the lower or upper bound of the q-quantile in the requested
// window.
//
// The time buckets that overlap the window hold n values, and up to e of them lie outside the
// window. Leaving out e values lowers the rank of any other value by at most e. Let f be e/(n-1).
// The q-quantile of the window then lies between two quantiles of all n values: q - q*f and q +
// (1-q)*f.
func (r *sketchQuery) quantileBoundCalculator(q float64) windowResultCalculator[quantileBounds, float64] {
	calc := windowResultCalculator[quantileBounds, float64]{query: window.Query{Method: r.quantileMethod()}, needsFullyCoveredBuckets: true}
	for _, f := range uncertainFractions {
		calc.query.Quantiles = append(calc.query.Quantiles, r.estimateOrBound.pickEstimateOrBound(q-q*f, q, min(1, q+(1-q)*f)))
	}
	calc.reduceResult = func(result *window.Result) quantileBounds {
		b := quantileBounds{count: float64(result.Count)}
		for i, e := range result.Estimates {
			b.candidateBounds[i] = r.estimateOrBound.pickEstimateOrBound(lowerEnd(e.Estimate), 0, upperEnd(e.Estimate))
		}
		return b
	}
	calc.computeValue = func(outer, inner quantileBounds, w windowWithStoredSpans) float64 {
		switch {
		case w.Expired:
			return r.resultWhenUnknown()
		case outer.count == 0:
			return math.NaN()
		}
		uncertain := min(1, (outer.count-inner.count)/max(1, outer.count-1))
		return outer.candidateBounds[slices.IndexFunc(uncertainFractions[:], func(f float64) bool { return f >= uncertain })]
	}
	return calc
}

// extremesOf returns a lower bound of the minimum and an upper bound of the maximum.
func extremesOf(result *window.Result) (least, greatest float64) {
	if x := result.Extremes; x != nil {
		return lowerEnd(x.Min), upperEnd(x.Max)
	}
	return result.Min.Float64(), result.Max.Float64()
}

// lowerEnd returns the lower bound of e, or -Inf if it is unbounded.
func lowerEnd(e sketch.Estimate) float64 {
	if e.OpenBelow {
		return math.Inf(-1)
	}
	return e.Lower.Float64()
}

// upperEnd returns the upper bound of e, or +Inf if it is unbounded.
func upperEnd(e sketch.Estimate) float64 {
	if e.OpenAbove {
		return math.Inf(1)
	}
	return e.Upper.Float64()
}
