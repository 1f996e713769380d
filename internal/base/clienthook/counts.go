package clienthook

import "context"

type countsOnlyKey struct{}

// WithCountsOnly returns a context in which Client.Query may leave out all but the counts. Its answer then has only
// Span, UTCUntil and Results, and each result only Labels, Node, Span and Count. That is far cheaper for many results.
func WithCountsOnly(ctx context.Context) context.Context {
	return context.WithValue(ctx, countsOnlyKey{}, true)
}

// IsCountsOnly reports whether ctx comes from WithCountsOnly.
func IsCountsOnly(ctx context.Context) bool { return ctx.Value(countsOnlyKey{}) != nil }
