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
		if _, err := v.delegateOrReject(*p.expr, err.Error()); err != nil {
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
		r.wrapResult = nil // the upstream has already applied the enclosing function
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
		return computeFloatSeries(v, r, constantCalculator(1, 1))
	}
	return v.bucketSeries(r, isRoot)
}

func computeFloatSeries[R any](v *evaluation, r *sketchQuery, calc windowCalculator[R, float64]) ([]prom.Series, error) {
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

// constantCalculator returns a windowCalculator that computes value for each window with values,
// and valueIfEmpty for each window without values.
func constantCalculator(value, valueIfEmpty float64) windowCalculator[bool, float64] {
	return windowCalculator[bool, float64]{
		reduceResult: func(*window.Result) bool { return true },
		computeValue: func(found, _ bool, _ windowCoverage) float64 {
			if found {
				return value
			}
			return valueIfEmpty
		},
	}
}

// requestedFraction returns the fraction of the partly covered time buckets that lies within the
// requested window.
func (c windowCoverage) requestedFraction() float64 {
	if !c.isWidened() {
		return 1
	}
	return float64(c.requested.Intersect(c.Outer).Seconds()-c.Inner.Seconds()) / float64(c.Outer.Seconds()-c.Inner.Seconds())
}

// applyRateAndFactors converts a count or sum to the result of r. It divides by the window length
// for rate and irate, and applies the constant factors.
func (r *sketchQuery) applyRateAndFactors(amount float64, w windowCoverage) float64 {
	if r.rateFunction != "increase" {
		amount /= float64(w.requested.Seconds())
	}
	return amount * r.factor / r.divisor
}

// countInWindow estimates or bounds a count in the requested window, as r.bound selects. outer is
// that estimate or bound for all time buckets that overlap the window, and inner for the buckets
// entirely inside it.
func (r *sketchQuery) countInWindow(outer, inner float64, w windowCoverage) float64 {
	most := outer
	if w.Expired {
		most = math.Inf(1)
	}
	return r.applyRateAndFactors(r.bound.selectValue(inner, inner+w.requestedFraction()*(outer-inner), most), w)
}

func (r *sketchQuery) countCalculator() windowCalculator[float64, float64] {
	return windowCalculator[float64, float64]{
		reduceResult:             func(result *window.Result) float64 { return float64(result.Count) },
		needsFullyCoveredBuckets: r.bound != upperBound,
		computeValue:             r.countInWindow,
	}
}

// sumOrMeanStats holds the statistics from which a sum or mean over a window is computed. value is
// the estimate or bound of the sum or mean, and count is the number of values. minOrMax is the
// minimum if a lower bound is requested, and the maximum if an upper bound is.
type sumOrMeanStats struct{ value, count, minOrMax float64 }

func (r *sketchQuery) sumOrMeanStatsOf(result *window.Result) sumOrMeanStats {
	s := result.Stats[0]
	least, greatest := extremesOf(result)
	return sumOrMeanStats{r.bound.selectValue(s.Lower.Float64(), s.Value.Float64(), s.Upper.Float64()), float64(result.Count), r.bound.selectValue(least, 0, greatest)}
}

// unboundedValue returns the result for a completely unknown number: -Inf or +Inf for a bound, and
// NaN for the estimate.
func (r *sketchQuery) unboundedValue() float64 {
	return r.bound.selectValue(math.Inf(-1), math.NaN(), math.Inf(1))
}

func (r *sketchQuery) sumCalculator() windowCalculator[sumOrMeanStats, float64] {
	return windowCalculator[sumOrMeanStats, float64]{
		query: window.Query{Stats: []window.Stat{{Kind: window.Sum}}}, reduceResult: r.sumOrMeanStatsOf, needsFullyCoveredBuckets: true,
		computeValue: func(outer, inner sumOrMeanStats, w windowCoverage) float64 {
			total := inner.value
			switch additional := outer.count - inner.count; {
			case r.bound == estimate:
				total += w.requestedFraction() * (outer.value - inner.value)
			case w.Expired:
				total = r.unboundedValue()
			case additional > 0:
				total += additional * r.bound.selectValue(min(0, outer.minOrMax), 0, max(0, outer.minOrMax))
			}
			return r.applyRateAndFactors(total, w)
		},
	}
}

func (r *sketchQuery) meanCalculator() windowCalculator[sumOrMeanStats, float64] {
	return windowCalculator[sumOrMeanStats, float64]{
		query: window.Query{Stats: []window.Stat{{Kind: window.Mean}}}, reduceResult: r.sumOrMeanStatsOf, needsFullyCoveredBuckets: r.bound != estimate,
		computeValue: func(outer, inner sumOrMeanStats, w windowCoverage) float64 {
			switch additional := outer.count - inner.count; {
			case r.bound != estimate && w.Expired:
				return r.unboundedValue()
			case outer.count == 0:
				return math.NaN()
			case additional <= 0:
				return inner.value
			// Worst case: all values of the partly covered buckets are in the window, and equal the
			// minimum (for a lower bound) or the maximum (for an upper bound).
			default:
				return (inner.count*inner.value + additional*outer.minOrMax) / outer.count
			}
		},
	}
}

// fractionCounts holds the selected estimate or bound of the number of values in a range, and the
// total number of values.
type fractionCounts struct{ countInRange, totalCount float64 }

// fractionSeries evaluates histogram_fraction: the fraction of the values in (from, to].
func (r *sketchQuery) fractionSeries(v *evaluation) ([]prom.Series, error) {
	from, to := r.constantArgs[0], r.constantArgs[1]
	switch {
	case math.IsNaN(from) || math.IsNaN(to):
		return computeFloatSeries(v, r, constantCalculator(math.NaN(), math.NaN()))
	case from >= to:
		return computeFloatSeries(v, r, constantCalculator(0, math.NaN()))
	}
	return computeFloatSeries(v, r, windowCalculator[fractionCounts, float64]{
		query: window.Query{Counts: []window.Range{{From: floatToReal(from), To: floatToReal(to), OpenFrom: true, OpenTo: math.IsInf(to, 1)}}},
		reduceResult: func(result *window.Result) fractionCounts {
			return fractionCounts{r.pickRangeCount(result.Counts[0]), float64(result.Count)}
		},
		needsFullyCoveredBuckets: r.bound != estimate,
		computeValue: func(outer, inner fractionCounts, w windowCoverage) float64 {
			if r.bound != estimate && w.Expired {
				return r.bound.selectValue(0, 0, 1)
			}
			additional := max(0, outer.totalCount-inner.totalCount)
			return (inner.countInRange + r.bound.selectValue(0, 0, additional)) / (inner.totalCount + additional)
		},
	})
}

func (r *sketchQuery) pickRangeCount(c window.RangeCount) float64 {
	return r.bound.selectValue(float64(c.Lower), float64(c.Value), float64(c.Upper))
}

func floatToReal(f float64) sketch.Real {
	if n, err := sketch.Float(f); err == nil {
		return n.Real()
	}
	return sketch.Inf(int(math.Copysign(1, f)))
}

// quantileMethod returns the quantile definition to use. The short window of irate has few values,
// so a quantile interpolated between two of them could be far from both, and from Prometheus'
// result.
func (r *sketchQuery) quantileMethod() window.Method {
	if r.rateFunction == "irate" {
		return window.NearestRank
	}
	return window.Linear
}

func (r *sketchQuery) quantileSeries(v *evaluation) ([]prom.Series, error) {
	q := r.constantArgs[0]
	if !(q >= 0 && q <= 1) {
		v.Warn("the quantile %v is not between 0 and 1", q)
		beyond := q * math.Inf(1)
		return computeFloatSeries(v, r, constantCalculator(beyond, beyond))
	}
	if r.factor == 0 { // multiplying by 0 leaves an empty histogram
		return computeFloatSeries(v, r, constantCalculator(math.NaN(), math.NaN()))
	}
	if r.bound != estimate {
		return computeFloatSeries(v, r, r.quantileBoundCalculator(q))
	}
	type quantile struct {
		value float64
		found bool
	}
	return computeFloatSeries(v, r, windowCalculator[quantile, float64]{
		query:        window.Query{Quantiles: []float64{q}, Method: r.quantileMethod()},
		reduceResult: func(result *window.Result) quantile { return quantile{result.Estimates[0].Float64(), true} },
		computeValue: func(outer, _ quantile, _ windowCoverage) float64 {
			if !outer.found {
				return math.NaN()
			}
			return outer.value
		},
	})
}

// uncertainFractions are the levels at which quantile bounds are queried. Each level is the
// fraction of the values read that may lie outside the requested window, because the window was
// widened to whole time buckets. More levels would give tighter bounds, but take longer.
var uncertainFractions = [...]float64{0, 0.002, 0.02, 0.1, 0.3, 1}

// quantileBounds holds one bound of a quantile for each entry of uncertainFractions.
type quantileBounds struct {
	count  float64
	bounds [len(uncertainFractions)]float64
}

// quantileBoundCalculator computes the lower or upper bound of a quantile in the requested window.
//
// Suppose that the overlapping time buckets hold n values, of which up to e lie outside the window.
// Removing those moves each remaining value down by at most e ranks. So with f = e/(n-1), the
// window's q-quantile lies between the quantiles q - q*f and q + (1-q)*f of all n values.
func (r *sketchQuery) quantileBoundCalculator(q float64) windowCalculator[quantileBounds, float64] {
	calc := windowCalculator[quantileBounds, float64]{query: window.Query{Method: r.quantileMethod()}, needsFullyCoveredBuckets: true}
	for _, f := range uncertainFractions {
		calc.query.Quantiles = append(calc.query.Quantiles, r.bound.selectValue(q-q*f, q, min(1, q+(1-q)*f)))
	}
	calc.reduceResult = func(result *window.Result) quantileBounds {
		b := quantileBounds{count: float64(result.Count)}
		for i, e := range result.Estimates {
			b.bounds[i] = r.bound.selectValue(lowerEnd(e.Estimate), 0, upperEnd(e.Estimate))
		}
		return b
	}
	calc.computeValue = func(outer, inner quantileBounds, w windowCoverage) float64 {
		switch {
		case w.Expired:
			return r.unboundedValue()
		case outer.count == 0:
			return math.NaN()
		}
		uncertain := min(1, (outer.count-inner.count)/max(1, outer.count-1))
		return outer.bounds[slices.IndexFunc(uncertainFractions[:], func(f float64) bool { return f >= uncertain })]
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
