package rpcerr

import (
	"errors"
	"slices"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// ErrNotLeader means that this member neither leads nor can forward the request.
var ErrNotLeader = errors.New("this member is not the leader and knows of no leader")

// remoteError is an error from the leader or from the connection to it.
type remoteError struct {
	err       *connect.Error
	retryable bool
}

func (e *remoteError) Error() string { return e.err.Error() }

func (e *remoteError) Unwrap() error { return e.err }

// Remote classifies the error of a forwarded request. A rejection by the leader is final. An
// unreachable leader, a timeout and overload are retryable.
func Remote(err error) error {
	var ce *connect.Error
	if !errors.As(err, &ce) {
		ce = connect.NewError(connect.CodeUnavailable, err)
	}
	retryable := !connect.IsWireError(err)
	detail, _ := api.FromError(err)
	switch ce.Code() {
	// The leader is too old for this RPC. Report it as unavailable, because senders drop their data
	// after a permanent error.
	case connect.CodeUnimplemented:
		ce, retryable = api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonMemberTooOld, RetryAfterMs: api.ShortRetryMs}, "the leader is too old for this request: update it first"), false
	case connect.CodeUnavailable:
		retryable = !slices.Contains([]string{api.ReasonDiskFull, api.ReasonSplitCluster, api.ReasonMemberTooOld}, detail.GetReason())
	case connect.CodeResourceExhausted:
		retryable = detail.GetReason() == api.ReasonOverload
	}
	return &remoteError{ce, retryable}
}

// Retryable reports whether an idempotent request may succeed if it is repeated
// shortly, on this member or another.
func Retryable(err error) bool {
	var remote *remoteError
	switch {
	case errors.As(err, &remote):
		return remote.retryable
	case errors.As(err, new(raftfsm.NotLeaderError)):
		return true
	}
	return errors.Is(err, ErrNotLeader) || errors.Is(err, raftfsm.ErrNoLeader) || errors.Is(err, raftfsm.ErrIndeterminate) || errors.Is(err, raftfsm.ErrOverloaded)
}
