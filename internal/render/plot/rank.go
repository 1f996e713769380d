package plot

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Ranked is a value by which results are ordered.
type Ranked struct {
	Value sketch.Real
	// IsOpenAbove is set for a value such as "above 10", which follows 10.
	IsOpenAbove bool
	Unit        Unit
}

// RankEstimate returns the Ranked of an estimate in a unit.
func RankEstimate(e sketch.Estimate, unit Unit) Ranked {
	return Ranked{e.Value.Real(), e.OpenAbove, unit}
}

// Compare orders values ascending, also across the multiples of a unit. Durations follow all other values.
func (r Ranked) Compare(o Ranked) int {
	x, xIsTime := r.Unit.normalise(r.Value.Float64())
	y, yIsTime := o.Unit.normalise(o.Value.Float64())

	return cmp.Or(
		display.FalseFirst(xIsTime, yIsTime),
		cmp.Compare(x, y),
		r.Value.Cmp(o.Value), // large integers may be equal as floats
		display.FalseFirst(r.IsOpenAbove, o.IsOpenAbove),
	)
}

// WithMean returns q with the mean as a further statistic, if q allows one.
//
// Quantiles and extremes often tie: whole milliseconds repeat, and all values above the last edge of a histogram
// look alike. The mean then still tells which result matters. It counts towards the limits of a query, so a
// caller whose query is rejected with window.ReasonTooMany should run q itself.
func WithMean(q window.Query) window.Query {
	mean := window.Stat{Kind: window.Mean}
	if !q.Weighs() && !slices.Contains(q.Stats, mean) {
		q.Stats = append(slices.Clip(q.Stats), mean)
	}
	return q
}

// MeanOf returns the mean of a result, or 0 if its query had none.
func MeanOf(r *window.Result) sketch.Real {
	for i := range r.Stats {
		if r.Stats[i].Kind == window.Mean {
			return r.Stats[i].Value
		}
	}
	return sketch.Real{}
}

// OrderResults returns an ascending order of the results of a metric name. It sets the unit of their values, and
// breaks ties by their means; see WithMean.
func OrderResults(name string, valueOf func(window.Result) Ranked) func(a, b window.Result) int {
	return func(a, b window.Result) int {
		x, y := valueOf(a), valueOf(b)
		if !slices.Equal(a.Units, b.Units) {
			x.Unit, y.Unit = CommonUnit(name, a.Units), CommonUnit(name, b.Units)
		}
		return cmp.Or(x.Compare(y), MeanOf(&a).Cmp(MeanOf(&b)))
	}
}

// OrderByQuantile is OrderResults for a quantile that the results have.
func OrderByQuantile(name string, q float64) func(a, b window.Result) int {
	return OrderResults(name, func(r window.Result) Ranked {
		e, _ := r.Quantile(q)
		return RankEstimate(e, Unit{})
	})
}
