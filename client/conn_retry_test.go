package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// failingCluster returns its errors in turn. It serves one call at a time.
type failingCluster struct {
	*fakeCluster
	errs []error
}

func (f *failingCluster) AddValues(context.Context, *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
	err := f.errs[0]
	f.errs = f.errs[1:]
	return nil, err
}

func TestRetry_DeadlineDuringAnAttemptKeepsARejection(t *testing.T) {
	diskFull := api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonDiskFull}, "no room")
	noLeader := api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader}, "no leader")

	for name, c := range map[string]struct {
		errs       []error // all later attempts hang
		timeout    time.Duration
		wantReason string
	}{
		"cut short":   {[]error{diskFull}, time.Second, api.ReasonDiskFull},
		"stalled":     {[]error{diskFull}, 2 * defaultTimeout, ""},
		"later error": {[]error{diskFull, noLeader}, time.Second, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, fake, network := newTestClient(t, Options{})
			cluster := &failingCluster{fake, c.errs}
			for _, host := range []string{"a:1", "b:1", "c:1"} {
				network.serve(host, cluster)
			}
			network.chooseFault = func(_, procedure string) fault {
				if procedure == "AddValues" && len(cluster.errs) == 0 {
					return hungRequest
				}
				return noFault
			}

			ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
			defer cancel()
			_, err := client.AddValues(ctx, "m", "n", []int64{1}, nil, "")
			if d, _ := api.FromError(err); err == nil || d.GetReason() != c.wantReason {
				t.Errorf("%s: AddValues = %v, want an error with the reason %q", name, err, c.wantReason)
			}
		})
	}
}
