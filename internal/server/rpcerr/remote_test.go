package rpcerr

import (
	"errors"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// During an upgrade, the leader may not implement an RPC. The follower does not retry it, but
// reports it to the client as unavailable.
func TestRemote_LeaderIsTooOld(t *testing.T) {
	err := Remote(connect.NewError(connect.CodeUnimplemented, errors.New("404 Not Found")))
	if d, _ := api.FromError(err); Retryable(err) || d.GetReason() != api.ReasonMemberTooOld || connect.CodeOf(err) != connect.CodeUnavailable {
		t.Errorf("Remote = %v (%v), retryable %v, want unavailable, member_too_old and not retryable", err, d, Retryable(err))
	}
}
