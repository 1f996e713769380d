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

// This file computes the numbers of a read, and their bounds.
//
// A window that cuts buckets has all values of its inner result, and any subset of the further
// values of its outer result. Of a window that reaches into expired time, nothing bounds the
// values that are gone. Estimates never exceed the stored counts.

// evaluatePart returns the series of a part. root says that it is the whole expression.
func (v *evaluation) evaluatePart(p part, root bool) ([]prom.Series, error) {
	r := p.read
	if r == nil {
		return v.upstreamSeries(v.ctx, *p.expr, p.at)
	}
	series, err := v.readSeries(r, root)
	if errors.Is(err, errNodesCollide) {
		if _, err := v.refuse(*p.expr, err.Error()); err != nil {
			return nil, err
		}
		return v.upstreamSeries(v.ctx, *p.expr, p.at)
	}
	if err != nil || len(series) > 0 {
		return series, err
	}
	if v.fallBack(r, func(ctx context.Context) (found bool, err error) {
		series, err = v.upstreamSeries(ctx, *p.expr, p.at)
		return len(series) > 0, err
	}) {
		r.around = nil // the upstream has evaluated the whole part
	}
	return series, v.ctx.Err()
}

func (v *evaluation) readSeries(r *read, root bool) ([]prom.Series, error) {
	switch r.quantity {
	case count:
		return floatSeries(v, r, r.countMeasure())
	case sum:
		return floatSeries(v, r, r.sumMeasure())
	case mean:
		return floatSeries(v, r, r.meanMeasure())
	case fraction:
		return r.fractionSeries(v)
	case quantile:
		return r.quantileSeries(v)
	case presence:
		return floatSeries(v, r, constantMeasure(1, 1))
	}
	return v.bucketSeries(r, root)
}

func floatSeries[R any](v *evaluation, r *read, m measure[R, float64]) ([]prom.Series, error) {
	groups, err := evaluateRead(v, r, m)
	series := make([]prom.Series, len(groups))
	for i, g := range groups {
		series[i] = seriesOf(g, r.at, func(value float64) float64 { return value })
		groups[i].samples = nil
	}
	return series, err
}

func seriesOf[V any](g group[V], at Instants, number func(V) float64) prom.Series {
	points := make([]prom.FPoint, len(g.samples))
	for i, s := range g.samples {
		points[i] = prom.FPoint{T: at.At(s.instant), F: number(s.value)}
	}
	return prom.Series{Metric: g.labels, Floats: points}
}

// constantMeasure gives one value to windows with values, and another to idle ones.
func constantMeasure(value, idle float64) measure[bool, float64] {
	return measure[bool, float64]{
		reading: func(*window.Result) bool { return true },
		value: func(found, _ bool, _ coverage) float64 {
			if found {
				return value
			}
			return idle
		},
	}
}

// share returns the part of the outer time beyond the inner window that was asked for.
func (c coverage) share() float64 {
	if !c.widened() {
		return 1
	}
	return float64(c.asked.Intersect(c.Outer).Seconds()-c.Inner.Seconds()) / float64(c.Outer.Seconds()-c.Inner.Seconds())
}

// scaled applies the function and the constant factors of r to an amount.
func (r *read) scaled(amount float64, w coverage) float64 {
	if r.function != "increase" {
		amount /= float64(w.asked.Seconds())
	}
	return amount * r.factor / r.divisor
}

// counted returns the selected bound of a number of values, given the same bound of it in the
// outer and the inner window.
func (r *read) counted(outer, inner float64, w coverage) float64 {
	most := outer
	if w.Expired {
		most = math.Inf(1)
	}
	return r.scaled(r.bound.pick(inner, inner+w.share()*(outer-inner), most), w)
}

func (r *read) countMeasure() measure[float64, float64] {
	return measure[float64, float64]{
		reading:    func(result *window.Result) float64 { return float64(result.Count) },
		needsInner: r.bound != upperBound,
		value:      r.counted,
	}
}

// statistic is the selected bound of a sum or mean, with the count and the extreme on that side.
type statistic struct{ value, count, extreme float64 }

func (r *read) statisticOf(result *window.Result) statistic {
	s := result.Stats[0]
	least, greatest := extremesOf(result)
	return statistic{r.bound.pick(s.Lower.Float64(), s.Value.Float64(), s.Upper.Float64()), float64(result.Count), r.bound.pick(least, 0, greatest)}
}

// unbounded returns the bound of a number about which nothing is known.
func (r *read) unbounded() float64 { return r.bound.pick(math.Inf(-1), math.NaN(), math.Inf(1)) }

func (r *read) sumMeasure() measure[statistic, float64] {
	return measure[statistic, float64]{
		query: window.Query{Stats: []window.Stat{{Kind: window.Sum}}}, reading: r.statisticOf, needsInner: true,
		value: func(outer, inner statistic, w coverage) float64 {
			total := inner.value
			switch further := outer.count - inner.count; {
			case r.bound == estimate:
				total += w.share() * (outer.value - inner.value)
			case w.Expired:
				total = r.unbounded()
			case further > 0:
				total += further * r.bound.pick(min(0, outer.extreme), 0, max(0, outer.extreme))
			}
			return r.scaled(total, w)
		},
	}
}

func (r *read) meanMeasure() measure[statistic, float64] {
	return measure[statistic, float64]{
		query: window.Query{Stats: []window.Stat{{Kind: window.Mean}}}, reading: r.statisticOf, needsInner: r.bound != estimate,
		value: func(outer, inner statistic, w coverage) float64 {
			switch further := outer.count - inner.count; {
			case r.bound != estimate && w.Expired:
				return r.unbounded()
			case outer.count == 0:
				return math.NaN()
			case further <= 0:
				return inner.value
			default: // at worst, all further values are in the window, and extreme
				return (inner.count*inner.value + further*outer.extreme) / outer.count
			}
		},
	}
}

// ratio is the selected bound of the number of values in a range, and the number of all.
type ratio struct{ within, count float64 }

// fractionSeries gives the share of the values in (from, to].
func (r *read) fractionSeries(v *evaluation) ([]prom.Series, error) {
	from, to := r.arguments[0], r.arguments[1]
	switch {
	case math.IsNaN(from) || math.IsNaN(to):
		return floatSeries(v, r, constantMeasure(math.NaN(), math.NaN()))
	case from >= to:
		return floatSeries(v, r, constantMeasure(0, math.NaN()))
	}
	return floatSeries(v, r, measure[ratio, float64]{
		query:      window.Query{Counts: []window.Range{{From: realOf(from), To: realOf(to), OpenFrom: true, OpenTo: math.IsInf(to, 1)}}},
		reading:    func(result *window.Result) ratio { return ratio{r.countIn(result.Counts[0]), float64(result.Count)} },
		needsInner: r.bound != estimate,
		value: func(outer, inner ratio, w coverage) float64 {
			if r.bound != estimate && w.Expired {
				return r.bound.pick(0, 0, 1)
			}
			further := max(0, outer.count-inner.count)
			return (inner.within + r.bound.pick(0, 0, further)) / (inner.count + further)
		},
	})
}

func (r *read) countIn(c window.RangeCount) float64 {
	return r.bound.pick(float64(c.Lower), float64(c.Value), float64(c.Upper))
}

func realOf(f float64) sketch.Real {
	if n, err := sketch.Float(f); err == nil {
		return n.Real()
	}
	return sketch.Inf(int(math.Copysign(1, f)))
}

// method returns the definition of a quantile. The short window of irate has few values, so a
// quantile between two of them may be far from both, and from the result of Prometheus.
func (r *read) method() window.Method {
	if r.function == "irate" {
		return window.NearestRank
	}
	return window.Linear
}

func (r *read) quantileSeries(v *evaluation) ([]prom.Series, error) {
	q := r.arguments[0]
	if !(q >= 0 && q <= 1) {
		v.Warn("the quantile %v is not between 0 and 1", q)
		beyond := q * math.Inf(1)
		return floatSeries(v, r, constantMeasure(beyond, beyond))
	}
	if r.factor == 0 { // no value is left
		return floatSeries(v, r, constantMeasure(math.NaN(), math.NaN()))
	}
	if r.bound != estimate {
		return floatSeries(v, r, r.quantileBoundMeasure(q))
	}
	type quantile struct {
		value float64
		found bool
	}
	return floatSeries(v, r, measure[quantile, float64]{
		query:   window.Query{Quantiles: []float64{q}, Method: r.method()},
		reading: func(result *window.Result) quantile { return quantile{result.Estimates[0].Float64(), true} },
		value: func(outer, _ quantile, _ coverage) float64 {
			if !outer.found {
				return math.NaN()
			}
			return outer.value
		},
	})
}

// doubtfulShares are the shares of doubtful values for which bounds of a quantile are read.
// More of them would give narrower bounds for widened windows, and take longer.
var doubtfulShares = [...]float64{0, 0.002, 0.02, 0.1, 0.3, 1}

// quantileBounds has a bound of a quantile for each of doubtfulShares.
type quantileBounds struct {
	count  float64
	bounds [len(doubtfulShares)]float64
}

// quantileBoundMeasure bounds a quantile of the values in a window.
//
// If up to e of the n outer values lie outside the window, each value inside moves down by at
// most e ranks. So with f = e/(n-1), the q-quantile of the window lies between the quantiles
// q - q*f and q + (1-q)*f of the outer values.
func (r *read) quantileBoundMeasure(q float64) measure[quantileBounds, float64] {
	m := measure[quantileBounds, float64]{query: window.Query{Method: r.method()}, needsInner: true}
	for _, f := range doubtfulShares {
		m.query.Quantiles = append(m.query.Quantiles, r.bound.pick(q-q*f, q, min(1, q+(1-q)*f)))
	}
	m.reading = func(result *window.Result) quantileBounds {
		b := quantileBounds{count: float64(result.Count)}
		for i, e := range result.Estimates {
			b.bounds[i] = r.bound.pick(lowerEnd(e.Estimate), 0, upperEnd(e.Estimate))
		}
		return b
	}
	m.value = func(outer, inner quantileBounds, w coverage) float64 {
		switch {
		case w.Expired:
			return r.unbounded()
		case outer.count == 0:
			return math.NaN()
		}
		doubtful := min(1, (outer.count-inner.count)/max(1, outer.count-1))
		return outer.bounds[slices.IndexFunc(doubtfulShares[:], func(f float64) bool { return f >= doubtful })]
	}
	return m
}

// extremesOf returns certain bounds of the least and the greatest value.
func extremesOf(result *window.Result) (least, greatest float64) {
	if x := result.Extremes; x != nil {
		return lowerEnd(x.Min), upperEnd(x.Max)
	}
	return result.Min.Float64(), result.Max.Float64()
}

// lowerEnd returns the lower end of e, -Inf if it is open.
func lowerEnd(e sketch.Estimate) float64 {
	if e.OpenBelow {
		return math.Inf(-1)
	}
	return e.Lower.Float64()
}

// upperEnd returns the upper end of e, +Inf if it is open.
func upperEnd(e sketch.Estimate) float64 {
	if e.OpenAbove {
		return math.Inf(1)
	}
	return e.Upper.Float64()
}
