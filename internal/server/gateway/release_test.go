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

func TestRelease_TooOldMemberGivesNoResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, member := startScriptedCluster(t)
		begin := func() error {
			_, err := g.all[0].begin(t.Context(), time.Minute, new(dmtv1.BeginRequest))
			return err
		}

		if err := begin(); err != nil {
			t.Fatalf("begin with the oldest peer = %v, want nil", err)
		}

		for _, member.release = range []string{"0.10.2", ""} {
			if err := begin(); stateOf(err) != api.ClusterOutdated || !strings.Contains(err.Error(), "start them with") {
				t.Errorf("begin with the release %q = %v, want an outdated cluster and the upgrade step", member.release, err)
			}
		}
	})
}

// A current member rejects a stream in its middleware, which states no release. That is no reason to upgrade it.
func TestRelease_RejectedStreamKeepsItsError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, member := startScriptedCluster(t)
		member.release = ""
		member.readErr = api.Error(connect.CodeUnauthenticated, api.Detail(api.ReasonBadToken, "", ""), "revoked")
		read := func() error {
			stream, err := g.all[0].rotation()[0].federation.Read(t.Context(), new(dmtv1.ReadRequest))
			if err != nil {
				return err
			}
			defer stream.Close()
			stream.Receive()
			return stream.Err()
		}

		if err := read(); connect.CodeOf(err) != connect.CodeUnauthenticated {
			t.Errorf("rejected read = %v, want the member's error", err)
		}

		member.messages = []*dmtv1.ReadResponse{{Head: new(dmtv1.ReadHead)}}
		if err := read(); !errors.As(err, new(*release.TooOldError)) {
			t.Errorf("read with a message = %v, want a TooOldError", err)
		}
	})
}
