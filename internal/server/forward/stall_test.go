package forward_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
)

const busyTime = 35 * time.Second

// busyLeader ignores the stall limit.
type busyLeader struct {
	dmtv1connect.UnimplementedTrackerHandler
}

func (busyLeader) Remove(ctx context.Context, _ *dmtv1.RemoveRequest) (*dmtv1.RemoveResponse, error) {
	select {
	case <-time.After(busyTime):
		return &dmtv1.RemoveResponse{}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestAttempt_LastsWhileItProgresses(t *testing.T) {
	for name, tc := range map[string]struct {
		sizeBytes int
		workTime  time.Duration
		leaders   []string // one for each second
		want      time.Duration
	}{
		"small":               {want: forward.AttemptTimeout},
		"small, long work":    {workTime: time.Minute, want: busyTime},
		"small, leader lost":  {leaders: []string{""}, want: time.Second},
		"large":               {sizeBytes: 1 << 20, want: busyTime},
		"large, leader lost":  {sizeBytes: 1 << 20, leaders: []string{"", nodetest.LeaderAddress}, want: busyTime},
		"large, other leader": {sizeBytes: 1 << 20, leaders: []string{"", "127.0.0.1:3"}, want: 2 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			node, f := nodetest.Follow(t, busyLeader{})
			node.SetLeader(nodetest.LeaderAddress)
			synctest.Wait()
			for i, address := range tc.leaders {
				time.AfterFunc(time.Duration(i+1)*time.Second, func() { node.SetLeader(address) })
			}

			began := time.Now()
			req := &dmtv1.RemoveRequest{Id: strings.Repeat("x", tc.sizeBytes)}
			_, err := forward.Attempt(t.Context(), f.WithWorkTime(tc.workTime), false, req, nil,
				func(ctx context.Context, c *peer.Clients, req *dmtv1.RemoveRequest) (*dmtv1.RemoveResponse, error) {
					return c.Tracker.Remove(ctx, req)
				})
			if took := time.Since(began); took != tc.want || (err == nil) != (took == busyTime) {
				t.Errorf("%s: Attempt = %v after %v, want it to end after %v", name, err, took, tc.want)
			}
		})
	}
}

func TestRetry_StallLimitEndsOnlyWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, f := nodetest.Open(t)
		ctx := progress.WithStallLimit(t.Context(), 5*time.Second)
		read := func(ctx context.Context) (*dmtv1.RemoveResponse, error) { return busyLeader{}.Remove(ctx, nil) }
		if _, err := forward.Retry(ctx, f, false, read); err != nil {
			t.Errorf("Retry of a long read = %v", err)
		}

		for workTime, want := range map[time.Duration]time.Duration{0: 4500 * time.Millisecond, time.Minute: busyTime} {
			began := time.Now()
			_, err := forward.AtLeader(ctx, f.WithWorkTime(workTime), nil, busyLeader{}.Remove, nil)
			if took := time.Since(began); took != want {
				t.Errorf("AtLeader with %v for work = %v after %v, want it to end after %v", workTime, err, took, want)
			}
		}
	})
}
