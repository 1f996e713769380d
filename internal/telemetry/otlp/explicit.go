package otlp

import (
	"math"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// convertExplicitPoint converts a data point of a histogram with explicit buckets.
func convertExplicitPoint(p *metrics.HistogramDataPoint, t metrics.AggregationTemporality) (stream.Point, *intake.Rejection) {
	point, rejection := convertHistogramHeader(p, t)
	if rejection != nil || point.End {
		return point, rejection
	}
	h := &sketch.Explicit{Sum: p.Sum}
	if h.Edges, h.Counts, rejection = convertExplicitBuckets(p); rejection != nil {
		return point, rejection
	}
	total := intake.CountCheck{Stated: p.Count}
	for _, n := range h.Counts {
		if !total.AddBucket(n) {
			return point, errCountMismatch
		}
	}
	if !total.IsComplete() {
		return point, errCountMismatch
	}
	h.Min, h.Max = convertExtreme(p.Min, &total), convertExtreme(p.Max, &total)
	point.Explicit = h
	return point, nil
}

// convertExplicitBuckets returns the buckets of a point in the form of sketch.Explicit. It drops
// infinite and repeated bounds, which some SDKs copy from their configuration although they
// separate no values.
func convertExplicitBuckets(p *metrics.HistogramDataPoint) (edges []float64, counts []uint64, _ *intake.Rejection) {
	bounds := p.ExplicitBounds
	if len(p.BucketCounts) == 0 { // only the count, the sum and the extremes are known
		return nil, []uint64{p.Count}, nil
	}
	if rejection := checkBucketCounts(p); rejection != nil {
		return nil, nil, rejection
	}
	edges, counts = make([]float64, 0, len(bounds)), make([]uint64, 1, len(bounds)+1)
	previous := math.Inf(-1)
	for i, n := range p.BucketCounts {
		if counts[len(edges)] += n; counts[len(edges)] < n { // the sum has overflowed
			return nil, nil, errCountMismatch
		}
		if i == len(bounds) {
			break
		}
		switch bound := bounds[i]; {
		case !(bound >= previous):
			return nil, nil, errBounds
		case math.IsInf(bound, 0):
		case bound > previous:
			edges, counts = append(edges, bound), append(counts, 0)
		case n > 0:
			return nil, nil, errBounds
		}
		previous = bounds[i]
	}
	return edges, counts, nil
}

// checkBucketCounts checks that the number of buckets matches the bounds.
func checkBucketCounts(p *metrics.HistogramDataPoint) *intake.Rejection {
	bounds, buckets := len(p.ExplicitBounds), len(p.BucketCounts)
	switch {
	case buckets > intake.MaxBuckets:
		return errManyBuckets
	// Accept as many bounds as buckets if the last bound is +Inf, as in Prometheus.
	case buckets == bounds && math.IsInf(p.ExplicitBounds[bounds-1], 1):
	case buckets != bounds+1:
		return errBucketCounts
	}
	return nil
}
