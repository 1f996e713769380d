package evaluate

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

type presenceOnlyKey struct{}

// WithPresenceOnly returns a context for a query whose caller only needs to know which steps have values. See
// presence_only in tracker.proto for the results.
func WithPresenceOnly(ctx context.Context) context.Context {
	return context.WithValue(ctx, presenceOnlyKey{}, true)
}

// IsPresenceOnly reports whether ctx comes from WithPresenceOnly, and q can do without its sketches.
func IsPresenceOnly(ctx context.Context, q window.Query) bool {
	return ctx.Value(presenceOnlyKey{}) != nil && !q.Weighs() && !q.Rolls()
}

// Append adds a result without estimates, within the limits on results and memory. It needs Options.CountsOnly.
func (e *Evaluator) Append(r window.Result) error {
	if e.partials != nil {
		return e.collectPartial(Partial{Labels: r.Labels, Node: r.Node, Span: r.Span, Count: r.Count, Nodes: r.Nodes}, nil)
	}

	if err := e.checkRoomFor(1, "step"); err != nil {
		return err
	}
	if err := e.growResults(1); err != nil {
		return err
	}
	e.Results = append(e.Results, r)
	return nil
}
