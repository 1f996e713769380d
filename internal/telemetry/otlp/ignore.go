package otlp

import (
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// ignoreMetric records the outcomes of a metric that matches Options.IgnoreRules.
func (d *decoder) ignoreMetric(m *metrics.Metric) {
	reason := intake.ReasonIgnoredName
	ignorePoints(d, m.Name, reason, m.GetExponentialHistogram().GetDataPoints())
	ignorePoints(d, m.Name, reason, m.GetHistogram().GetDataPoints())
	ignorePoints(d, m.Name, reason, m.GetSummary().GetDataPoints())

	gauges, sums := m.GetGauge().GetDataPoints(), m.GetSum().GetDataPoints()
	if !d.options.Values { // they would not be listed without the rule either
		d.exportResponse.Ignored += uint64(len(gauges) + len(sums))
		return
	}
	ignorePoints(d, m.Name, reason, gauges)
	ignorePoints(d, m.Name, reason, sums)
}

// ignorePoints records an outcome for each point of a metric, except for end markers.
func ignorePoints[P dataPoint](d *decoder, name string, reason outcome.Reason, points []P) {
	if len(points) == 0 {
		return
	}

	described := outcome.Point{Metric: intake.MetricOrName("", name), Node: d.currentResource.node}
	for _, p := range points {
		if hasRecordedValue(p.GetFlags()) {
			described.At = max(0, int64(p.GetTimeUnixNano()))
			d.exportResponse.outcomes.Add(reason, described)
		}
	}
}
