package promql

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file warns about estimates that depend on values in a bucket without one or both edges. Bounds
// allow for any such values, so they need no warning.

// warnWithoutEdges warns if a series has values from histograms without bucket edges.
func (v *evaluation) warnWithoutEdges(r *sketchQuery, open *evaluate.OpenBuckets) {
	if r.estimateOrBound != evaluate.Estimate || open.WithoutEdges.Empty() {
		return
	}

	v.Warn("values of %s came in histograms without buckets: they count as above every bucket edge, and a quantile that "+
		"rests only on them is NaN; enable buckets in their senders, see %s", r.name, display.OpenBucketsManual)
}

// warnCutOpenBuckets warns if the count up to one of the thresholds cuts an open bucket of a series.
func (v *evaluation) warnCutOpenBuckets(r *sketchQuery, open *evaluate.OpenBuckets, thresholds ...float64) {
	if r.estimateOrBound != evaluate.Estimate {
		return
	}

	if slices.ContainsFunc(thresholds, open.WithoutEdges.IsCutBy) {
		v.warnWithoutEdges(r, open)
	}

	if slices.ContainsFunc(thresholds, open.AboveLastEdge.IsCutBy) {
		v.Warn("values of %s exceed the last bucket edge of their sender, so they count as above every higher threshold: "+
			"add higher edges in the sender, see %s", r.name, display.OpenBucketsManual)
	}

	if slices.ContainsFunc(thresholds, open.BelowFirstEdge.IsCutBy) {
		v.Warn("values of %s lie below the first bucket edge of their sender, so they count as below every lower threshold: "+
			"add lower edges in the sender, see %s", r.name, display.OpenBucketsManual)
	}
}

// warnOpenBuckets warns about the open buckets of a series that affect the estimates of q.
func (v *evaluation) warnOpenBuckets(r *sketchQuery, open *evaluate.OpenBuckets, q *window.Query) {
	if len(q.Quantiles) > 0 {
		v.warnWithoutEdges(r, open)
	}

	for _, c := range q.Counts {
		v.warnCutOpenBuckets(r, open, c.From.Float64(), c.To.Float64())
	}

	for _, edge := range q.Edges {
		v.warnCutOpenBuckets(r, open, edge.Float64())
	}
}
