package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

// visibility restricts the metrics that a reader may see.
type visibility struct {
	isVisible         func(window.Metric) bool // nil allows all metrics
	dependsOnlyOnName bool                     // isVisible depends only on the metric name, not on labels
}

type visibilityKey struct{}

// Visible returns a context that hides the metrics for which match returns false. Queries, listings
// and errors behave as if those metrics did not exist.
func Visible(ctx context.Context, match func(window.Metric) bool) context.Context {
	return context.WithValue(ctx, visibilityKey{}, visibility{isVisible: match})
}

// VisibleNames returns a context that hides the metrics whose name match rejects. Queries are
// faster than with Visible, because they need not look at each label set.
func VisibleNames(ctx context.Context, match func(name string) bool) context.Context {
	return context.WithValue(ctx, visibilityKey{}, visibility{isVisible: func(m window.Metric) bool { return match(m.Name()) }, dependsOnlyOnName: true})
}

func visibilityOf(ctx context.Context) visibility {
	if s, ok := ctx.Value(visibilityKey{}).(visibility); ok {
		return s
	}
	return visibility{dependsOnlyOnName: true}
}

// includes reports whether a metric is visible. Quarantined values have the visibility of their
// metric.
func (s visibility) includes(m *metric) bool {
	return s.isVisible == nil || s.isVisible(m.nameWithLabels())
}
