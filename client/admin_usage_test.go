package client

import (
	"context"
	"testing"
	"testing/synctest"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Usage responds like a member of version 0.4.0.
func (*fakeCluster) Usage(context.Context, *dmtv1.UsageRequest) (*dmtv1.UsageResponse, error) {
	return nil, api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonUnknownMethod, "", ""), "no such method")
}

func TestUsage_SaysThatAMemberIsTooOld(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		defer closeNow(t, c)
		if _, err := c.Usage(t.Context(), UsageOptions{Pattern: "\xff"}); !isRefusedFor(err, api.ReasonMemberTooOld) {
			t.Errorf("Usage = %v, want the reason %s", err, api.ReasonMemberTooOld)
		}
	})
}
