package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

// visibility is the metrics that a reader may see.
type visibility struct {
	match  func(window.Metric) bool // nil for all
	byName bool                     // the metrics of a name are all visible, or none of them
}

type visibilityKey struct{}

// Visible returns a context in which the metrics that match refuses do not exist:
// questions, lists and errors are what they would be without them.
func Visible(ctx context.Context, match func(window.Metric) bool) context.Context {
	return context.WithValue(ctx, visibilityKey{}, visibility{match: match})
}

// VisibleNames is Visible for a filter that ignores labels. Queries are faster with it,
// because they need not look at each label set.
func VisibleNames(ctx context.Context, match func(name string) bool) context.Context {
	return context.WithValue(ctx, visibilityKey{}, visibility{match: func(m window.Metric) bool { return match(m.Name()) }, byName: true})
}

func visibilityOf(ctx context.Context) visibility {
	if s, ok := ctx.Value(visibilityKey{}).(visibility); ok {
		return s
	}
	return visibility{byName: true}
}

// includes reports whether a metric is visible. A shadow is if its metric is.
func (s visibility) includes(m *metric) bool { return s.match == nil || s.match(m.text()) }
