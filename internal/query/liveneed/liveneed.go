// Package liveneed lets a caller of storage.DB.LiveGroups state which part of the result it needs.
package liveneed

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

// Func returns the time in which the caller needs the live spans of the groups with the given labels. At other
// times they may be incomplete, and a group without a needed span may be absent. It must not block or retain
// the labels.
type Func func(labels []window.Label) window.Span

type contextKey struct{}

// With returns a context for one call of LiveGroups.
func With(ctx context.Context, need Func) context.Context {
	return context.WithValue(ctx, contextKey{}, need)
}

// From returns the function of a context, or nil if the whole result is needed.
func From(ctx context.Context) Func {
	need, _ := ctx.Value(contextKey{}).(Func)
	return need
}
