package server

import (
	"context"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
)

// A streaming RPC whose token is revoked ends with that error, not with a generic cancellation that
// clients take for an outage.
func TestStreaming_EndsWithTheCancellationCause(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(api.Error(connect.CodeUnauthenticated, api.ErrorDetail{}, "revoked"))
	if err := finalStreamError(ctx, rpcerr.Mapper{}, ctx.Err()); connect.CodeOf(err) != connect.CodeUnauthenticated {
		t.Errorf("a stream whose token is revoked ends with %v", err)
	}
}
