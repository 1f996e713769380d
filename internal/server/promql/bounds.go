package promql

import (
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
)

// This file keeps estimates within their bounds in the two cases in which a single scan cannot.

// planConsistentSeries is planSeries with estimates that lie within the bounds of the same query.
func (v *evaluation) planConsistentSeries(r *sketchQuery, isRoot bool) (seriesFunc, error) {
	if r.estimateOrBound != evaluate.Estimate && r.fittedSeconds > 0 {
		return v.planBoundOfFittedRate(r, isRoot)
	}

	compute, err := v.planSeries(r, isRoot)
	return func() ([]prom.Series, error) {
		series, err := compute()
		if err == nil && r.estimateOrBound == evaluate.Estimate && r.subtractsEstimate {
			err = v.clampToBounds(r, isRoot, series)
		}
		return series, err
	}, err
}

// planBoundOfFittedRate plans a bound that holds both for the fitted window, and for the window as written.
func (v *evaluation) planBoundOfFittedRate(r *sketchQuery, isRoot bool) (seriesFunc, error) {
	whole := *r
	whole.fittedSeconds = 0
	computeWhole, err := v.planSeries(&whole, isRoot)
	if err != nil {
		return nil, err
	}
	computeFitted, err := v.planSeries(r, isRoot)
	if err != nil {
		return nil, err
	}

	return func() ([]prom.Series, error) {
		series, err := computeWhole()
		if err != nil {
			return nil, err
		}
		fitted, err := computeFitted()
		r.widenTo(series, fitted)
		return series, err
	}, nil
}

// clampToBounds computes the bounds of r, and moves its estimates within them. Estimated counts within a
// sender's bucket are not additive, so a window's count minus that of a gap can exceed its bounds.
func (v *evaluation) clampToBounds(r *sketchQuery, isRoot bool, series []prom.Series) error {
	for _, bound := range []evaluate.Bound{evaluate.Lower, evaluate.Upper} {
		selector, query := *r.resolvedSelector, *r
		selector.estimateOrBound = bound
		query.resolvedSelector = &selector

		numPoints, heldBytes := v.numPoints, v.heldBytes
		compute, err := v.planConsistentSeries(&query, isRoot)
		if err != nil {
			return err
		}
		limits, err := compute()
		if err != nil {
			return err
		}

		combinePoints(series, limits, func(estimate, limit float64) float64 {
			if query.isBeyond(estimate, limit) {
				return limit
			}
			return estimate
		})
		v.numPoints, v.heldBytes = numPoints, heldBytes
	}
	return nil
}

// widenTo widens the bounds of a rate to those in others, whose points must be a subset.
func (r *sketchQuery) widenTo(series, others []prom.Series) {
	combinePoints(series, others, func(bound, other float64) float64 {
		if r.isBeyond(other, bound) {
			return other
		}
		return bound
	})
}

// isBeyond reports whether a value lies outside a bound of the kind that r selects.
func (r *sketchQuery) isBeyond(value, bound float64) bool {
	isSwapped := r.yieldsCounts() && r.resultMultiplier/r.resultDivisor < 0
	if isSwapped == (r.estimateOrBound == evaluate.Lower) {
		return value > bound
	}
	return value < bound
}

// combinePoints replaces each value of series by its combination with the value of others that has the
// same labels and time. If others lacks that point, it had no values, and so counts as 0.
func combinePoints(series, others []prom.Series, combine func(value, other float64) float64) {
	pointsByLabels := make(map[string][]prom.FPoint, len(others))
	for _, s := range others {
		pointsByLabels[string(s.Metric.Bytes(nil))] = s.Floats
	}

	for _, s := range series {
		points := pointsByLabels[string(s.Metric.Bytes(nil))]
		for i, p := range s.Floats {
			for len(points) > 0 && points[0].T < p.T {
				points = points[1:]
			}

			other := 0.0
			if len(points) > 0 && points[0].T == p.T {
				other = points[0].F
			}
			s.Floats[i].F = combine(p.F, other)
		}
	}
}
