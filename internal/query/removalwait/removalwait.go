// Package removalwait lets the caller of a listing state which metric names its result can depend on.
//
// A listing waits for the deletes, quarantines and releases of all names that it selects. Many callers select more
// names than they need, and discard the others afterwards.
package removalwait

import "context"

// Name is a metric name with a delete, quarantine or release in progress. Its lists include all that the name has
// before and after that command.
type Name struct {
	Name   string
	Units  []string // the values of window.UnitLabel
	Labels []string // stored label names; empty on a gateway
}

type contextKey struct{}

// OnlyIf returns a context in which a listing waits for a name only if isNeeded accepts it, and omits the name
// otherwise. The functions of outer contexts are asked next, and must accept it too.
//
// isNeeded runs on the goroutine of the listing, maybe several times for a name. It must not block.
func OnlyIf(ctx context.Context, isNeeded func(Name) bool) context.Context {
	return context.WithValue(ctx, contextKey{}, func(n Name) bool { return isNeeded(n) && IsNeeded(ctx, n) })
}

// Never returns a context in which a listing omits every name that it would have to wait for.
func Never(ctx context.Context) context.Context {
	return OnlyIf(ctx, func(Name) bool { return false })
}

// IsNeeded reports whether a listing must wait for a name.
func IsNeeded(ctx context.Context, n Name) bool {
	isNeeded, ok := ctx.Value(contextKey{}).(func(Name) bool)
	return !ok || isNeeded(n)
}

// MayOmit reports whether ctx comes from OnlyIf or Never.
func MayOmit(ctx context.Context) bool { return ctx.Value(contextKey{}) != nil }
