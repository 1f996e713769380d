package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/window"
)

// stateRejected is the state of a cluster that works, but has rejected a request, such as an invalid query.
const stateRejected = "rejected"

// clusterError is the failure of one cluster.
type clusterError struct {
	name  string
	state string // stateRejected, or a value of ClusterStatus.state
	text  string
	wire  *connect.Error // nil unless a member has sent the error
}

func (e *clusterError) Error() string { return e.prefix() + e.text }

func (e *clusterError) prefix() string {
	switch e.state {
	case api.ClusterUnavailable, api.ClusterOutdated:
		return fmt.Sprintf("cluster %s is %s: ", e.name, e.state)
	}
	return fmt.Sprintf("cluster %s: ", e.name)
}

// stateOf returns the state of a cluster after a call with this result.
func stateOf(err error) string {
	if err == nil {
		return api.ClusterOK
	}
	if e, ok := errors.AsType[*clusterError](err); ok {
		return e.state
	}
	return api.ClusterUnavailable
}

// isMemberSpecific reports whether another member of the cluster may succeed. A partial read does without
// a cluster in which none does.
func (e *clusterError) isMemberSpecific() bool {
	return e.state == api.ClusterUnavailable || e.state == api.ClusterOutdated
}

// rank orders the failures of a cluster's members by how much they tell.
func (e *clusterError) rank() int {
	switch {
	case e.state == api.ClusterOutdated:
		return 1
	case e.wire == nil:
		return 0
	default:
		return 2
	}
}

// errSilent ends a call to a member that has sent nothing for too long.
var errSilent = errors.New("the member is silent")

// classify converts the error of a call to a member, which had the given timeout.
func (c *cluster) classify(m *member, err error, timeout time.Duration) *clusterError {
	e := &clusterError{
		name:  c.name,
		state: api.ClusterUnavailable,
		text:  err.Error(),
	}
	wire, isConnect := errors.AsType[*connect.Error](err)
	if isConnect {
		e.text = wire.Message()
	}
	if connect.IsWireError(err) {
		e.wire = wire
	}

	code := connect.CodeOf(err)
	detail, hasDetail := api.FromError(err)
	isTimeout := errors.Is(err, errSilent) ||
		errors.Is(err, context.DeadlineExceeded) ||
		code == connect.CodeDeadlineExceeded

	tooOld, isTooOld := errors.AsType[*release.TooOldError](err)

	switch {
	case isTooOld:
		e.state = api.ClusterOutdated
		e.text = tooOld.Error()
	case code == connect.CodeUnimplemented:
		e.state = api.ClusterOutdated
		e.text = fmt.Sprintf("%s cannot serve this gateway: upgrade its members to the gateway's release", m.address)
	case e.wire == nil && isTimeout:
		e.text = fmt.Sprintf("%s did not respond within %v", m.address, timeout.Round(time.Millisecond))
	case !hasDetail:
		e.text = m.address + ": " + e.text
	case code == connect.CodeUnauthenticated,
		code == connect.CodePermissionDenied:
		e.state = api.ClusterDenied
	case detail.GetReason() == api.ReasonClusterID,
		detail.GetReason() == api.ReasonGateway:
		e.state = api.ClusterIncompatible
		e.text = m.address + ": " + e.text
	case code == connect.CodeInvalidArgument,
		code == connect.CodeOutOfRange,
		code == connect.CodeFailedPrecondition,
		code == connect.CodeNotFound:
		e.state = stateRejected
	}
	return e
}

// relay returns the error of a member, with a prefix that may be empty. It omits the leader's address, at which
// a client would send its further queries to that one cluster.
func relay(wire *connect.Error, prefix string) *connect.Error {
	d, _ := api.FromError(wire) // nil if there is no detail
	detail := api.ErrorDetail{
		Reason:       d.GetReason(),
		Field:        d.GetField(),
		Limit:        d.GetLimit(),
		RetryAfterMs: d.GetRetryAfterMs(),
	}
	if prefix == "" { // the cause must include a prefix, and the field would stand between them
		detail.Cause = api.CauseOf(wire)
	}
	return api.Error(wire.Code(), detail, "%s%s", prefix, wire.Message())
}

// earliestUsableTime returns the time from which a cluster accepts the hours or exceptions that it has rejected,
// or "" for any other error. Such times sort as text.
func earliestUsableTime(err error) string {
	e, ok := errors.AsType[*clusterError](err)
	if !ok || e.wire == nil {
		return ""
	}

	d, _ := api.FromError(e.wire) // nil if there is no detail
	if d.GetReason() != window.ReasonNotAligned || d.GetField() != "hours" && d.GetField() != "except" && d.GetField() != "by" {
		return ""
	}
	return d.GetLimit()
}

var reasonByState = map[string]string{
	api.ClusterOutdated:     api.ReasonClusterOutdated,
	api.ClusterDuplicate:    api.ReasonClusterDuplicate,
	api.ClusterIncompatible: api.ReasonClusterIncompatible,
}

// joinFailures returns the error for a request whose calls have these results, or nil. It reports the clusters
// with the gravest kind of failure.
func joinFailures(errs ...error) error {
	byState := make(map[string][]*clusterError)
	var other error
	for _, err := range errs {
		if err == nil {
			continue
		}
		if e, ok := errors.AsType[*clusterError](err); ok {
			byState[e.state] = append(byState[e.state], e)
			continue
		}
		// One failure cancels the other calls, so a cancellation is rarely the cause.
		if other == nil || errors.Is(other, context.Canceled) {
			other = err
		}
	}

	gravestFirst := []string{
		api.ClusterDenied,
		api.ClusterDuplicate,
		api.ClusterIncompatible,
		stateRejected,
		api.ClusterUnavailable,
		api.ClusterOutdated,
	}
	for _, state := range gravestFirst {
		failed := byState[state]
		if len(failed) == 0 {
			continue
		}
		if state == api.ClusterUnavailable {
			failed = append(failed, byState[api.ClusterOutdated]...)
		}

		first := failed[0]
		if state == stateRejected {
			latest := slices.MaxFunc(failed, func(a, b *clusterError) int {
				return strings.Compare(earliestUsableTime(a), earliestUsableTime(b))
			})
			return relay(latest.wire, "")
		}
		isExhausted := first.wire != nil && first.wire.Code() == connect.CodeResourceExhausted
		if state == api.ClusterDenied || isExhausted {
			return relay(first.wire, first.prefix())
		}

		var names, texts []string
		for _, e := range failed {
			names = append(names, e.name)
			texts = append(texts, e.Error())
		}
		nameList := strings.Join(names, ", ")
		message := strings.Join(texts, "; ")
		if len(failed) > 1 {
			// A long message is truncated, so all names come first.
			message = fmt.Sprintf("the clusters %s failed: %s", nameList, message)
		}

		detail := api.Detail(reasonByState[state], "", nameList)
		if state == api.ClusterUnavailable {
			detail.Reason = api.ReasonClusterUnavailable
			detail.RetryAfterMs = api.ShortRetryMs
			return api.Error(connect.CodeUnavailable, detail, "%s", message)
		}
		return api.Error(connect.CodeFailedPrecondition, detail, "%s", message)
	}
	return other
}
