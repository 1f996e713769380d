package server

import (
	"context"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// An export whose token was revoked said that the cluster was unavailable.
func TestStreaming_EndsWithTheReason(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(api.Error(connect.CodeUnauthenticated, api.ErrorDetail{}, "revoked"))
	if err := new(Server).finalStreamError(ctx, ctx.Err()); connect.CodeOf(err) != connect.CodeUnauthenticated {
		t.Errorf("a stream whose token is revoked ends with %v", err)
	}
}
