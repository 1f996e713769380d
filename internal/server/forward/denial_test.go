package forward_test

import (
	"testing"
	"testing/synctest"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
)

// A client drops its data after a denial, so it must not receive one that was meant for the member.
func TestAtLeader_RetriesIfTheLeaderDeniesTheMember(t *testing.T) {
	f := func(code connect.Code, reason string, wantRetry bool) {
		synctest.Test(t, func(t *testing.T) {
			leader := &fakeLeader{errs: []error{api.Error(code, api.Detail(reason, "", ""), "denied")}}
			node, forwarder := nodetest.Follow(t, leader)
			node.SetLeader(nodetest.LeaderAddress)

			if err := remove(t.Context(), forwarder, ""); (err == nil) != wantRetry {
				t.Errorf("AtLeader after a denial with the reason %s = %v, want a successful retry: %v", reason, err, wantRetry)
			}
		})
	}

	f(connect.CodePermissionDenied, api.ReasonNotMember, true)
	f(connect.CodeUnauthenticated, api.ReasonNeedsTLS, true)
	f(connect.CodePermissionDenied, api.ReasonRole, false)
}
