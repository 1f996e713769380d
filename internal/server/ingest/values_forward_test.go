package ingest

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/storage"
)

// fullLeader fails its first call with an unknown outcome, and then has no room for request IDs.
type fullLeader struct {
	dmtv1connect.UnimplementedTrackerHandler
	wasCalled atomic.Bool
}

func (l *fullLeader) AddValues(context.Context, *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
	if !l.wasCalled.Swap(true) {
		return nil, api.Error(connect.CodeUnavailable, api.Detail(api.ReasonNoLeader, "", ""), "deposed")
	}
	return nil, errTooManyRequestIDs("all nodes", 1)
}

func TestAddAtLeader_NamesTheLimitOnlyIfNothingWasStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, f := nodetest.Follow(t, &fullLeader{})
		node.SetLeader(nodetest.LeaderAddress)
		synctest.Wait()

		for _, want := range []string{api.ReasonNoLeader, api.ReasonMaxRequests} {
			_, err := addAtLeader(t.Context(), f, &dmtv1.AddValuesRequest{}, nil)
			if d, _ := api.FromError(err); d.GetReason() != want {
				t.Errorf("addAtLeader = %v, want the reason %s", err, want)
			}
		}
	})
}

func TestRequestIDs_OutliveRetries(t *testing.T) {
	if storage.RequestMemory < 2*api.MaxRequestIDRetryTime {
		t.Errorf("RequestMemory = %v, want twice %v", storage.RequestMemory, api.MaxRequestIDRetryTime)
	}
}
