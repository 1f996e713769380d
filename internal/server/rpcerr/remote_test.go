package rpcerr

import (
	"errors"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// During an upgrade the leader may not know a request. Waiting does not help then.
func TestAsRemote_LeaderIsTooOld(t *testing.T) {
	err := Remote(connect.NewError(connect.CodeUnimplemented, errors.New("404 Not Found")))
	if d, _ := api.FromError(err); Retryable(err) || d.GetReason() != api.ReasonMemberTooOld || connect.CodeOf(err) != connect.CodeUnavailable {
		t.Errorf("%v (%v), again: %v", err, d, Retryable(err))
	}
}
