package gateway

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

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
