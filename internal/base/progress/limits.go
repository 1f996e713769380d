package progress

import (
	"context"
	"time"
)

// Rate is the speed of a link in bytes per second.
type Rate int64

// The narrowest links that dmt supports; see docs/limits.md. Lower rates let slow peers hold resources for longer.
const (
	MinClientRate Rate = 64_000 / 8
	MinMemberRate Rate = 512_000 / 8
)

// TimeFor returns the time that the link needs for sizeBytes.
func (r Rate) TimeFor(sizeBytes int64) time.Duration {
	return time.Duration(float64(sizeBytes) / float64(r) * float64(time.Second))
}

type stallLimitKey struct{}

// WithStallLimit returns a context for a request whose client would rather try another server than go without
// progress for longer than limit. Unlike a deadline, the limit does not end work.
func WithStallLimit(ctx context.Context, limit time.Duration) context.Context {
	return context.WithValue(ctx, stallLimitKey{}, limit)
}

// StallLimit returns the limit of WithStallLimit.
func StallLimit(ctx context.Context) (limit time.Duration, ok bool) {
	limit, ok = ctx.Value(stallLimitKey{}).(time.Duration)
	return limit, ok
}

// WaitLimit returns how long a request may wait for another server, such as the leader. That is the time until the
// deadline of ctx, or its stall limit if that is shorter. ok is false if ctx has neither.
func WaitLimit(ctx context.Context) (limit time.Duration, ok bool) {
	limit, ok = StallLimit(ctx)
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline && (!ok || time.Until(deadline) < limit) {
		return time.Until(deadline), true
	}
	return limit, ok
}
