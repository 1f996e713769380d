package server

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// plainly is the text of an error without the names of packages, which say nothing to
// who calls.
func plainly(err error) string { return packageNames.Replace(err.Error()) }

var packageNames = strings.NewReplacer("raftfsm: ", "", "storage: ", "", "window: ", "", "sketch: ", "", "server: ", "")

// tryAgain says whether the same request may go better in a moment, here or
// at another member, while it is certain or harmless that this attempt
// counted.
func tryAgain(err error) bool {
	var moved raftfsm.NotLeaderError
	var remote *remoteError
	switch {
	case errors.As(err, &remote):
		return remote.again
	case errors.As(err, &moved):
		return true
	}
	return errors.Is(err, errNotHere) || errors.Is(err, raftfsm.ErrNoLeader) || errors.Is(err, raftfsm.ErrIndeterminate) || errors.Is(err, raftfsm.ErrOverloaded)
}

// connectError turns what the packages below say into a code with a detail
// that a program can act on. It is the one place that does.
func (s *Server) connectError(err error) error {
	var (
		wire    *connect.Error
		remote  *remoteError
		input   *window.InputError
		moved   raftfsm.NotLeaderError
		damaged *storage.DamagedError
		clock   *raftfsm.ClockError
	)
	fail := func(code connect.Code, reason string, retryMs int64) error {
		d := api.Detail(reason, "", "")
		d.RetryAfterMs = retryMs
		if code == connect.CodeUnavailable {
			_, d.Leader = s.node.Leader()
		}
		return api.Error(code, d, "%s", plainly(err))
	}
	switch {
	case err == nil:
		return nil
	case errors.As(err, &remote) && remote.again && remote.err.Code() != connect.CodeResourceExhausted:
		// The leader was asked and is gone, silent, or on its way out.
		reason := api.ReasonNoLeader
		if d, ok := api.FromError(remote.err); ok && d.GetReason() != "" {
			reason = d.GetReason()
		}
		return fail(connect.CodeUnavailable, reason, api.ShortRetryMs)
	case errors.As(err, &wire):
		return wire
	case errors.As(err, &input):
		return api.InputError(input)
	case errors.Is(err, window.ErrUnknownMetric):
		return api.Error(connect.CodeNotFound, api.Detail(api.ReasonUnknownMetric, "metric", ""), "%s", plainly(err))
	case errors.As(err, &clock):
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonClock, "time", ""), "%s", plainly(err))
	case errors.As(err, &moved), errors.Is(err, errNotHere), errors.Is(err, raftfsm.ErrNoLeader), errors.Is(err, storage.ErrNotInitialised):
		return fail(connect.CodeUnavailable, api.ReasonNoLeader, api.ShortRetryMs)
	case errors.Is(err, raftfsm.ErrIndeterminate):
		return fail(connect.CodeUnavailable, api.ReasonTimeout, api.ShortRetryMs)
	case errors.Is(err, context.Canceled):
		return fail(connect.CodeCanceled, api.ReasonTimeout, 0)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, storage.ErrSlowReader), errors.Is(err, storage.ErrSlow):
		return fail(connect.CodeDeadlineExceeded, api.ReasonTimeout, 0)
	case errors.Is(err, raftfsm.ErrOverloaded):
		return fail(connect.CodeResourceExhausted, api.ReasonOverload, api.ShortRetryMs)
	case errors.Is(err, raftfsm.ErrDiskFull):
		return fail(connect.CodeResourceExhausted, api.ReasonDiskFull, 10_000)
	case errors.Is(err, raftfsm.ErrClosed), errors.Is(err, storage.ErrClosed), errors.Is(err, storage.ErrFailed):
		return fail(connect.CodeUnavailable, api.ReasonShuttingDown, api.ShortRetryMs)
	case errors.Is(err, raftfsm.ErrTooLarge):
		return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "batches", ""), "%s", plainly(err))
	case errors.Is(err, raftfsm.ErrTooStale):
		return api.Error(connect.CodeUnavailable, api.Detail(api.ReasonTooStale, "max_staleness", ""), "%s", plainly(err))
	case errors.As(err, &damaged):
		return api.Error(connect.CodeDataLoss, api.Detail(api.ReasonDamagedRecord, damaged.Table+"/"+damaged.Key, ""), "%s", plainly(err))
	}
	if err := memberError(err); err != nil {
		return err
	}
	s.log.Error("request failed", "error", err)
	return fail(connect.CodeInternal, "", 0)
}

// wireError is connectError of an error, for who needs its code or its text.
func (s *Server) wireError(err error) *connect.Error {
	var wire *connect.Error
	errors.As(s.connectError(err), &wire) // it always is one
	return wire
}

// memberError is the answer to a refused change of membership.
func memberError(err error) error {
	var (
		cluster   *raftfsm.ClusterIDError
		conflict  *raftfsm.MemberConflictError
		precision *raftfsm.PrecisionError
		format    *raftfsm.FormatError
		running   *raftfsm.RunningError
		holds     *raftfsm.HoldsDataError
	)
	switch {
	case errors.As(err, &cluster):
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonClusterID, "cluster_id", cluster.Ours), "%s", plainly(err))
	case errors.As(err, &conflict):
		return api.Error(connect.CodeAlreadyExists, api.Detail(api.ReasonConflict, conflict.Field, conflict.ID), "%s", plainly(err))
	case errors.As(err, &running):
		return api.Error(connect.CodeAlreadyExists, api.Detail(api.ReasonRunning, "id", running.Address), "%s", plainly(err))
	case errors.As(err, &holds):
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonHoldsData, "address", ""), "%s", plainly(err))
	case errors.As(err, &precision):
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonPrecision, "precision", fmt.Sprint(precision.Ours)), "%s", plainly(err))
	case errors.As(err, &format) && format.Silent:
		return api.Error(connect.CodeUnavailable, api.Detail(api.ReasonMemberUnknown, "members", format.Member), "%s", plainly(err))
	case errors.As(err, &format):
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonMemberTooOld, "members", format.Member), "%s", plainly(err))
	case errors.Is(err, raftfsm.ErrUnknownVerification):
		return api.Error(connect.CodeNotFound, api.Detail(api.ReasonUnknownVerification, "id", ""), "%s", plainly(err))
	case errors.Is(err, raftfsm.ErrNoSpace):
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonDiskFull, "", ""), "%s", plainly(err))
	case errors.Is(err, raftfsm.ErrUnknownMember):
		return api.Error(connect.CodeNotFound, api.Detail(api.ReasonUnknownMember, "id", ""), "%s", plainly(err))
	case errors.Is(err, raftfsm.ErrQuorum):
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonNoQuorum, "id", ""), "%s", plainly(err))
	}
	return nil
}
