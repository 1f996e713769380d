package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

// metricVisibility restricts which metrics a query or listing may return.
type metricVisibility struct {
	isVisible               func(window.Metric) bool // nil allows all metrics
	dependsOnlyOnMetricName bool                     // isVisible depends only on the metric name, not on labels
}

type metricVisibilityContextKey struct{}

// Visible returns a context that hides the metrics for which match returns false. Queries, listings
// and errors behave as if those metrics did not exist.
func Visible(ctx context.Context, match func(window.Metric) bool) context.Context {
	return context.WithValue(ctx, metricVisibilityContextKey{}, metricVisibility{isVisible: match})
}

// VisibleNames returns a context that hides the metrics whose name match rejects. Queries are
// faster than with Visible, because they need not look at each label set.
func VisibleNames(ctx context.Context, match func(name string) bool) context.Context {
	return context.WithValue(ctx, metricVisibilityContextKey{}, metricVisibility{isVisible: func(m window.Metric) bool { return match(m.Name()) }, dependsOnlyOnMetricName: true})
}

func metricVisibilityOf(ctx context.Context) metricVisibility {
	if s, ok := ctx.Value(metricVisibilityContextKey{}).(metricVisibility); ok {
		return s
	}
	return metricVisibility{dependsOnlyOnMetricName: true}
}

// includes reports whether the caller may see a metric. Quarantined values are visible if their
// original metric is.
func (s metricVisibility) includes(m *metric) bool {
	return s.isVisible == nil || s.isVisible(m.nameWithLabels())
}
