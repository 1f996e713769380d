package otlp

import (
	"testing"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

func TestDecode_IgnoresOnlyMicrometersLongTaskTimers(t *testing.T) {
	explicit := func(name string, temporality metrics.AggregationTemporality, bounds []float64, counts ...uint64) *metrics.Metric {
		p := &metrics.HistogramDataPoint{TimeUnixNano: nanos(0), Count: 2, ExplicitBounds: bounds, BucketCounts: counts}
		h := &metrics.Histogram{AggregationTemporality: temporality, DataPoints: []*metrics.HistogramDataPoint{p}}
		return &metrics.Metric{Name: name, Data: &metrics.Metric_Histogram{Histogram: h}}
	}
	f := func(sdk string, m *metrics.Metric, wantPoints int, wantIgnored uint64) {
		t.Helper()
		points, response := decode(t, request(attrs("host.name=a", "telemetry.sdk.name="+sdk), m), Options{})

		var ignored uint64
		for key, s := range response.Outcomes().Summaries() {
			if key == (outcome.Key{Name: "jobs_active", Kind: outcome.Ignored, Code: "gauge_histogram"}) && s.Reason.Effect == outcome.Expected {
				ignored += s.Points
			}
		}

		if len(points) != wantPoints || ignored != wantIgnored || response.Text() != "" {
			t.Errorf("Decode(%s, %v) = %d points, %d ignored, %q, want %d and %d", sdk, m, len(points), ignored, response.Text(), wantPoints, wantIgnored)
		}
	}

	for _, temporality := range []metrics.AggregationTemporality{cumulative, delta} {
		f("io.micrometer", explicit("jobs.active", temporality, nil), 0, 1)
		f("io.micrometer", explicit("jobs.active", temporality, []float64{1, 2}, 1, 1), 0, 1) // some releases omit the last bucket
		f("io.micrometer", histogram("jobs.active", temporality, fortyTwo(1), fortyTwo(2)), 0, 2)
		f("io.micrometer", explicit("jobs.inactive", temporality, nil), 1, 0)
		f("opentelemetry", explicit("jobs.active", temporality, nil), 1, 0)
	}

	ended := fortyTwo(1)
	ended.Flags = 1
	f("io.micrometer", histogram("jobs.active", cumulative, ended), 0, 0)
}
