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

// OrderResults returns an ascending order of the results of a metric name. It sets the unit of their values.
func OrderResults(name string, valueOf func(window.Result) Ranked) func(a, b window.Result) int {
	return func(a, b window.Result) int {
		x, y := valueOf(a), valueOf(b)
		if !slices.Equal(a.Units, b.Units) {
			x.Unit, y.Unit = CommonUnit(name, a.Units), CommonUnit(name, b.Units)
		}
		return x.Compare(y)
	}
}

// OrderByQuantile is OrderResults for a quantile that the results have.
func OrderByQuantile(name string, q float64) func(a, b window.Result) int {
	return OrderResults(name, func(r window.Result) Ranked {
		e, _ := r.Quantile(q)
		return RankEstimate(e, Unit{})
	})
}
