package rpcerr

import (
	"errors"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// ErrNotLeader is an attempt that found no leader to send to.
var ErrNotLeader = errors.New("this member does not lead and knows nobody who does")

// remoteError is what a leader answered, or what became of the way to it.
type remoteError struct {
	err       *connect.Error
	retryable bool // another attempt may go better
}

func (e *remoteError) Error() string { return e.err.Error() }

func (e *remoteError) Unwrap() error { return e.err }

// Remote sorts the error of a forwarded request. What a leader decided goes
// to the caller as it is; a leader that moved, vanished or was too slow is
// asked again.
func Remote(err error) error {
	var ce *connect.Error
	if !errors.As(err, &ce) {
		ce = connect.NewError(connect.CodeUnavailable, err)
	}
	retryable := !connect.IsWireError(err)
	detail, _ := api.FromError(err)
	switch ce.Code() {
	case connect.CodeUnimplemented: // unavailable for the caller, since senders give up on what cannot pass
		ce, retryable = api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonMemberTooOld, RetryAfterMs: api.ShortRetryMs}, "the leader is too old for this: update it first"), false
	case connect.CodeUnavailable:
		retryable = detail.GetReason() != api.ReasonDiskFull
	case connect.CodeResourceExhausted:
		retryable = detail.GetReason() == api.ReasonOverload
	}
	return &remoteError{ce, retryable}
}

// Retryable says whether the same request may go better in a moment, here or
// at another member, while it is certain or harmless that this attempt
// counted.
func Retryable(err error) bool {
	var notLeader raftfsm.NotLeaderError
	var remote *remoteError
	switch {
	case errors.As(err, &remote):
		return remote.retryable
	case errors.As(err, &notLeader):
		return true
	}
	return errors.Is(err, ErrNotLeader) || errors.Is(err, raftfsm.ErrNoLeader) || errors.Is(err, raftfsm.ErrIndeterminate) || errors.Is(err, raftfsm.ErrOverloaded)
}
