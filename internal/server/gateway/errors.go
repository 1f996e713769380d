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

func (e *clusterError) Error() string {
	switch e.state {
	case api.ClusterUnavailable, api.ClusterOutdated:
		return fmt.Sprintf("cluster %s is %s: %s", e.name, e.state, e.text)
	}
	return fmt.Sprintf("cluster %s: %s", e.name, e.text)
}

// stateOf returns the state of a cluster after a call with this result.
func stateOf(err error) string {
	if e, ok := errors.AsType[*clusterError](err); ok {
		return e.state
	} else if err != nil {
		return api.ClusterUnavailable
	}
	return api.ClusterOK
}

// isMemberSpecific reports whether another member of the cluster may succeed. A partial read does without
// a cluster in which none does.
func (e *clusterError) isMemberSpecific() bool {
	return e.state == api.ClusterUnavailable || e.state == api.ClusterOutdated
}

// rank orders the failures of a cluster's members by how much they tell.
func (e *clusterError) rank() int {
	return slices.Index([]bool{e.wire == nil, e.state == api.ClusterOutdated, true}, true)
}

// errSilent ends a call to a member that has sent nothing for too long.
var errSilent = errors.New("the member is silent")

// classify converts the error of a call to a member, which had the given timeout.
func (c *cluster) classify(m *member, err error, timeout time.Duration) *clusterError {
	e := &clusterError{name: c.name, state: api.ClusterUnavailable, text: err.Error()}
	wire, isConnect := errors.AsType[*connect.Error](err)
	if isConnect {
		e.text = wire.Message()
	}
	detail, hasDetail := api.FromError(err)
	if connect.IsWireError(err) {
		e.wire = wire
	}
	switch code := connect.CodeOf(err); {
	case code == connect.CodeUnimplemented:
		e.state, e.text = api.ClusterOutdated, fmt.Sprintf("%s cannot serve this gateway: upgrade its members to the gateway's release", m.address)
	case e.wire == nil && (errors.Is(err, errSilent) || errors.Is(err, context.DeadlineExceeded) || code == connect.CodeDeadlineExceeded):
		e.text = fmt.Sprintf("%s did not respond within %v", m.address, timeout.Round(time.Millisecond))
	case !hasDetail:
		e.text = m.address + ": " + e.text
	case code == connect.CodeUnauthenticated, code == connect.CodePermissionDenied:
		e.state = api.ClusterDenied
	case detail.GetReason() == api.ReasonClusterID, detail.GetReason() == api.ReasonGateway:
		e.state, e.text = api.ClusterIncompatible, m.address+": "+e.text
	case code == connect.CodeInvalidArgument, code == connect.CodeOutOfRange, code == connect.CodeFailedPrecondition, code == connect.CodeNotFound:
		e.state = stateRejected
	}
	return e
}

// relay returns the error of a member with another message. It omits the leader's address, at which a client
// would send its further queries to that one cluster.
func relay(wire *connect.Error, message string) *connect.Error {
	d, _ := api.FromError(wire) // nil if there is no detail
	detail := api.ErrorDetail{Reason: d.GetReason(), Field: d.GetField(), Limit: d.GetLimit(), RetryAfterMs: d.GetRetryAfterMs()}
	return api.Error(wire.Code(), detail, "%s", message)
}

var reasonByState = map[string]string{
	api.ClusterOutdated: api.ReasonClusterOutdated, api.ClusterDuplicate: api.ReasonClusterDuplicate,
	api.ClusterIncompatible: api.ReasonClusterIncompatible,
}

// joinFailures returns the error for a request whose calls have these results, or nil. It reports the clusters
// with the gravest kind of failure.
func joinFailures(errs ...error) error {
	byState := make(map[string][]*clusterError)
	var other error
	for _, err := range errs {
		if e, ok := errors.AsType[*clusterError](err); ok {
			byState[e.state] = append(byState[e.state], e)
		} else if err != nil && (other == nil || errors.Is(other, context.Canceled)) {
			other = err
		}
	}
	for _, state := range []string{
		api.ClusterDenied, api.ClusterDuplicate, api.ClusterIncompatible, stateRejected, api.ClusterUnavailable, api.ClusterOutdated,
	} {
		failed := byState[state]
		if len(failed) == 0 {
			continue
		}
		if state == api.ClusterUnavailable {
			failed = append(failed, byState[api.ClusterOutdated]...)
		}
		var names, texts []string
		for _, e := range failed {
			names, texts = append(names, e.name), append(texts, e.Error())
		}
		if len(failed) > 1 { // a long message is truncated
			texts[0] = fmt.Sprintf("the clusters %s failed: %s", strings.Join(names, ", "), texts[0])
		}
		first, detail := failed[0], api.Detail(reasonByState[state], "", strings.Join(names, ", "))
		switch {
		case state == stateRejected:
			return relay(first.wire, first.text)
		case state == api.ClusterDenied, first.wire != nil && first.wire.Code() == connect.CodeResourceExhausted:
			return relay(first.wire, first.Error())
		case state == api.ClusterUnavailable:
			detail.Reason, detail.RetryAfterMs = api.ReasonClusterUnavailable, api.ShortRetryMs
			return api.Error(connect.CodeUnavailable, detail, "%s", strings.Join(texts, "; "))
		}
		return api.Error(connect.CodeFailedPrecondition, detail, "%s", strings.Join(texts, "; "))
	}
	return other
}
