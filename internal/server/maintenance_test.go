package server_test

import (
	"context"
	"strings"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

func TestMaintenance_RejectsUnknownIDs(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		tracker := dmtv1connect.NewTrackerClient(c.httpClient, "http://"+c.address)
		peer := dmtv1connect.NewPeerClient(c.httpClient, "http://"+c.address)
		ctx := context.Background()
		f := func(desc string, err error, want string) {
			t.Helper()
			if got := rejectionOf(err).String(); got != want {
				t.Errorf("%s: %s, want %s", desc, got, want)
			}
		}
		unknownID := strings.Repeat("ab", 16)
		for _, id := range []string{"", "x", strings.Repeat("g", 32), unknownID + "00"} {
			_, err := tracker.Verification(ctx, &dmtv1.VerificationRequest{Id: id})
			f("Verification "+id, err, "invalid_argument bad_id id")
			_, err = peer.Verification(ctx, &dmtv1.PeerVerificationRequest{ClusterId: cluster.Server(0).Node().ClusterID(), Id: id})
			f("a member's Verification "+id, err, "invalid_argument bad_id id")
		}
		_, err := tracker.Verification(ctx, &dmtv1.VerificationRequest{Id: unknownID})
		f("Verification of an unknown ID", err, "not_found unknown_verification id")
		_, err = peer.Verification(ctx, &dmtv1.PeerVerificationRequest{ClusterId: "other", Id: unknownID})
		f("Verification of another cluster", err, "failed_precondition cluster_id cluster_id")
		_, err = tracker.Compact(ctx, &dmtv1.CompactRequest{Run: 7})
		f("Compact run 7", err, "not_found unknown_run run")

		begun, err := tracker.Verify(ctx, &dmtv1.VerifyRequest{})
		f("Verify", err, "ok  ")
		if err == nil {
			_, err = tracker.Verification(ctx, &dmtv1.VerificationRequest{Id: begun.GetId()})
			f("Verification", err, "ok  ")
		}
		for run := uint64(1); run <= 2; run++ { // the second request starts a new compaction
			res, err := tracker.Compact(ctx, &dmtv1.CompactRequest{})
			f("Compact", err, "ok  ")
			if err == nil && (res.GetRun() != run || res.GetDone() && res.GetBytesBefore() == 0) {
				t.Errorf("Compact returns %v, want run %d", res, run)
			}
		}
	})
}
