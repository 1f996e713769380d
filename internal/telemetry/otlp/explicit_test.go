package otlp

import (
	"fmt"
	"math"
	"reflect"
	"testing"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func explicitHistogram(name string, t metrics.AggregationTemporality, p ...*metrics.HistogramDataPoint) *metrics.Metric {
	return &metrics.Metric{Name: name, Data: &metrics.Metric_Histogram{Histogram: &metrics.Histogram{AggregationTemporality: t, DataPoints: p}}}
}

// inBuckets returns a point with explicit buckets, and the same times and attributes as fortyTwo.
func inBuckets(count uint64, bounds []float64, counts ...uint64) *metrics.HistogramDataPoint {
	return &metrics.HistogramDataPoint{
		StartTimeUnixNano: nanos(-60), TimeUnixNano: nanos(0), Attributes: fortyTwo(0).Attributes,
		Count: count, ExplicitBounds: bounds, BucketCounts: counts,
	}
}

func TestDecode_ExplicitBuckets(t *testing.T) {
	f := func(p *metrics.HistogramDataPoint, want string) {
		t.Helper()
		points, response := decode(t, request(attrs("host.name=a"), explicitHistogram("m", delta, p)), Options{})
		var got string
		if len(points) == 0 {
			got = response.Rejections()[0].Reason
		} else {
			got = fmt.Sprint(points[0].Explicit.Edges, points[0].Explicit.Counts)
		}
		if got != want {
			t.Errorf("bounds %.10v, counts %.10v: %s, want %s", p.ExplicitBounds, p.BucketCounts, got, want)
		}
	}
	type bounds = []float64
	inf := math.Inf(1)
	f(inBuckets(6, bounds{0, 5}, 1, 2, 3), "[0 5] [1 2 3]")
	f(inBuckets(6, nil, 6), "[] [6]")
	f(inBuckets(6, nil), "[] [6]")
	f(inBuckets(6, bounds{5, inf}, 1, 2, 3), "[5] [1 5]")
	f(inBuckets(3, bounds{5, inf}, 1, 2), "[5] [1 2]")
	f(inBuckets(6, bounds{-inf, 5}, 1, 2, 3), "[5] [3 3]")
	f(inBuckets(4, bounds{5, 5}, 1, 0, 3), "[5] [1 3]")
	f(inBuckets(6, bounds{5, 5}, 1, 2, 3), "bad_bucket")
	f(inBuckets(6, bounds{5, 1}, 1, 2, 3), "bad_bucket")
	f(inBuckets(6, bounds{inf, 1}, 1, 2, 3), "bad_bucket")
	f(inBuckets(6, bounds{5, math.NaN()}, 1, 2, 3), "bad_bucket")
	f(inBuckets(3, bounds{0, 5}, 1, 2), "bad_bucket")
	f(inBuckets(3, nil, 1, 2), "bad_bucket")
	f(inBuckets(7, bounds{0, 5}, 1, 2, 3), "[0 5] [1 2 3]")
	f(inBuckets(5, bounds{0, 5}, 1, 2, 3), "[0 5] [1 2 3]")
	f(inBuckets(630, bounds{0, 5}, 100, 200, 300), "[0 5] [100 200 300]")
	f(inBuckets(11, bounds{0, 5}, 1, 2, 3), "bad_count")
	f(inBuckets(1, bounds{0, 5}, 1, 2, 3), "bad_count")
	f(inBuckets(1, bounds{0}, math.MaxUint64, 2), "bad_count")
	f(inBuckets(0, nil, make([]uint64, intake.MaxBuckets+1)...), "too_many_buckets")
}

func TestDecode_BothKindsOfBucketsAreOneStream(t *testing.T) {
	for _, temporality := range []metrics.AggregationTemporality{delta, cumulative} {
		explicit, exponential, ended := inBuckets(2, []float64{50}, 2, 0), fortyTwo(2), inBuckets(7, []float64{2, 1})
		explicit.Min, explicit.Max, explicit.Sum = new(41.0), new(43.0), new(84.0)
		exponential.Sum, exponential.ZeroThreshold, ended.Flags = explicit.Sum, 0.5, 1
		points, response := decode(t, request(attrs("host.name=a", "telemetry.sdk.language=nodejs"),
			explicitHistogram("m", temporality, explicit, ended), histogram("m", temporality, exponential)), Options{})
		if len(points) != 3 || response.Text() != "" {
			t.Fatalf("%d points and the response %q, want 3 and none", len(points), response.Text())
		}
		for _, p := range points {
			if !reflect.DeepEqual(p.Stream, points[2].Stream) || p.Metric != points[2].Metric || p.Cumulative != (temporality == cumulative) || !p.CoarseClock {
				t.Errorf("point %+v, want it of the stream of %+v", p, points[2])
			}
		}
		want := &sketch.Explicit{Edges: []float64{50}, Counts: []uint64{2, 0}, Min: explicit.Min, Max: explicit.Max, Sum: explicit.Sum}
		if h := points[2].Histogram; !reflect.DeepEqual(points[0].Explicit, want) || !points[1].End || *h.Sum != 84 || h.ZeroThreshold != 0.5 {
			t.Errorf("points %+v, want the extremes, sums, end and threshold that were sent", points)
		}
	}
}
