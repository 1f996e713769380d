package remotewrite

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestDecode_RecognisesLongTaskTimersByTheirOtherSeries(t *testing.T) {
	for series, want := range map[string]window.Metric{
		"jobs_seconds_gcount":       "jobs_seconds",
		"jobs_seconds_active_count": "jobs_seconds",
		"jobs_active_seconds_max":   "jobs_active_seconds",
		"jobs_seconds_max":          "",
		"jobs_active_count":         "",
		"jobs_active_seconds_count": "",
	} {
		for _, kind := range []metricType{0, gaugeType} {
			var got window.Metric
			for _, s := range decodeV2(t, Options{}, writetest.TypeV2(floatSeries(series, 1, "instance", "a"), uint64(kind))).Classic.Samples {
				if s.Part == assembly.GaugeMark {
					got = s.Series.Metric
				}
			}

			if got != want {
				t.Errorf("DecodeV2(%s of type %d) marks %q as a gauge histogram, want %q", series, kind, got, want)
			}
		}
	}
}

func TestDecode_IgnoresConvertedLongTaskTimers(t *testing.T) {
	f := func(name string, wantPoints int, values ...float64) {
		t.Helper()
		series := writetest.CustomBuckets(writetest.Labels("__name__", name, "instance", "a"), noon, classicHistogramOf(t, values...))

		r := decodeBoth(t, Options{}, series)
		if len(r.Points) != wantPoints || r.Report.Ignored[GaugeHistograms] != uint64(1-wantPoints) {
			t.Errorf("Decode(%s with %v) = %d points and %+v, want %d points", name, values, len(r.Points), r.Report, wantPoints)
		}
	}

	f("jobs_active_seconds", 0, 0, 0)
	f("jobs_active_seconds", 1, 1, 3)
	f("jobs_active_seconds", 1)
	f("jobs_seconds", 1, 0, 0)
}
