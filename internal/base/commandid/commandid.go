// Package commandid identifies the attempts of one admin command, so that a retry can find the results of
// the earlier ones.
package commandid

import (
	"context"
	"math"
	"math/rand/v2"
)

// ID is the same in all attempts of a command. It is no secret, and grants nothing.
type ID uint64

// None is the ID of a command that has none, such as a plain HTTP request.
const None ID = 0

// New returns a random ID other than None.
func New() ID { return 1 + rand.N[ID](math.MaxUint64) }

type contextKey struct{}

// NewContext returns a context that carries id.
func NewContext(ctx context.Context, id ID) context.Context {
	return context.WithValue(ctx, contextKey{}, id)
}

// FromContext returns the ID that ctx carries, or None.
func FromContext(ctx context.Context) ID {
	id, _ := ctx.Value(contextKey{}).(ID)
	return id
}
