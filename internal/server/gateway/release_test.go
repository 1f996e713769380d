package gateway

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// statingRelease makes a handler pass for a current member.
func statingRelease(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(release.Header, release.Current)
		next.ServeHTTP(w, r)
	})
}

func TestRelease_TooOldMemberGetsNoWriteAndGivesNoResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, member := startScriptedCluster(t)
		readAndWrite := func() (readErr, writeErr error) {
			_, readErr = g.all[0].begin(t.Context(), time.Minute, new(dmtv1.BeginRequest))
			_, writeErr = g.Ingest(t.Context(), new(dmtv1.IngestRequest))
			return readErr, writeErr
		}

		for range 2 {
			if err := errors.Join(readAndWrite()); err != nil || member.tracker.statusCalls != 1 {
				t.Fatalf("with the oldest peer: %v after %d status calls, want nil after 1", err, member.tracker.statusCalls)
			}
		}

		member.tracker.version = "0.10.0"
		time.Sleep(releaseTrustTime)
		readErr, writeErr := readAndWrite()
		if stateOf(readErr) != api.ClusterOutdated || !strings.Contains(readErr.Error(), "start them with") {
			t.Errorf("begin = %v, want an outdated cluster and the upgrade step", readErr)
		}
		if connect.CodeOf(writeErr) != connect.CodeUnavailable || !strings.Contains(writeErr.Error(), "start them with") || member.tracker.writes != 2 {
			t.Errorf("Ingest = %v with %d writes in all, want a retryable error with the upgrade step, and 2", writeErr, member.tracker.writes)
		}
	})
}
