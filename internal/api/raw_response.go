package api

import (
	"context"

	"google.golang.org/protobuf/proto"
)

type rawResponseContextKey struct{}

// WithRawResponse returns a context for client calls, and a pointer that receives the raw response of
// the latest call. Commands use it to print the whole response, including fields that the client's
// types lack.
func WithRawResponse(ctx context.Context) (context.Context, *proto.Message) {
	answer := new(proto.Message)
	return context.WithValue(ctx, rawResponseContextKey{}, answer), answer
}

// KeepRawResponse stores the response m if ctx comes from WithRawResponse. The client calls it after each
// RPC.
func KeepRawResponse(ctx context.Context, m any) {
	if answer, ok := ctx.Value(rawResponseContextKey{}).(*proto.Message); ok {
		*answer = m.(proto.Message)
	}
}
