package otlp

import (
	"math"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// explicitPoint reads a point of a histogram with explicit buckets.
func explicitPoint(p *metrics.HistogramDataPoint, t metrics.AggregationTemporality) (stream.Point, *intake.Refusal) {
	point, why := histogramTimes(p, t)
	if why != nil || point.End {
		return point, why
	}
	h := &sketch.Explicit{Min: exact(p.Min), Max: exact(p.Max), Sum: p.Sum}
	if h.Edges, h.Counts, why = explicitBuckets(p); why != nil {
		return point, why
	}
	point.Explicit = h
	return point, nil
}

// explicitBuckets returns the buckets of a point as sketch.Explicit has them. It drops the
// bounds that some SDKs pass on from their configuration although they separate nothing:
// infinite ones, and repeated ones.
func explicitBuckets(p *metrics.HistogramDataPoint) (edges []float64, counts []uint64, _ *intake.Refusal) {
	bounds := p.ExplicitBounds
	if len(p.BucketCounts) == 0 { // only the count, the sum and the extremes are known
		return nil, []uint64{p.Count}, nil
	}
	if why := checkBucketCounts(p); why != nil {
		return nil, nil, why
	}
	edges, counts = make([]float64, 0, len(bounds)), make([]uint64, 1, len(bounds)+1)
	previous := math.Inf(-1)
	for i, n := range p.BucketCounts {
		counts[len(edges)] += n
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

// checkBucketCounts checks the number of the buckets and their total.
func checkBucketCounts(p *metrics.HistogramDataPoint) *intake.Refusal {
	bounds, buckets := len(p.ExplicitBounds), len(p.BucketCounts)
	switch {
	case buckets > intake.MaxBuckets:
		return errManyBuckets
	case buckets == bounds && math.IsInf(p.ExplicitBounds[bounds-1], 1): // as Prometheus lists them
	case buckets != bounds+1:
		return errBucketCounts
	}
	left := p.Count
	for _, n := range p.BucketCounts {
		if n > left {
			return errCount
		}
		left -= n
	}
	if left > 0 {
		return errCount
	}
	return nil
}
