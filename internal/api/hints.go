package api

import (
	"context"
	"sync"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

type hintsContextKey struct{}

type keptHints struct {
	mu         sync.Mutex
	bySelector map[string]*dmtv1.Hint
}

// WithHints returns a context for client calls that keeps the hints of their responses and errors. Commands use
// it, because the client's types have hints only as sentences.
func WithHints(ctx context.Context) context.Context {
	return context.WithValue(ctx, hintsContextKey{}, &keptHints{bySelector: make(map[string]*dmtv1.Hint)})
}

// KeepHint stores h unless it is nil, if ctx comes from WithHints.
func KeepHint(ctx context.Context, h *dmtv1.Hint) {
	kept, ok := ctx.Value(hintsContextKey{}).(*keptHints)
	if !ok || h == nil {
		return
	}

	kept.mu.Lock()
	defer kept.mu.Unlock()
	kept.bySelector[h.GetGiven()] = h
}

// KeptHint returns the latest hint that KeepHint has stored for a canonical selector, or nil.
func KeptHint(ctx context.Context, selector string) *dmtv1.Hint {
	kept, ok := ctx.Value(hintsContextKey{}).(*keptHints)
	if !ok {
		return nil
	}

	kept.mu.Lock()
	defer kept.mu.Unlock()
	return kept.bySelector[selector]
}
