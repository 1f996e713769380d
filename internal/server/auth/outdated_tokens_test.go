package auth

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A member that has just started has no tokens, although its cluster may have some.
func TestRequireSynced_DistrustsAnonymousCallersUntilTheTokensArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Follow(t, tokenLister{})
		member := &fakeMember{Follower: node}
		a := New(Config{Store: member, Node: member, Forwarder: forwarder})
		f := func(desc string, c *Caller, want string) {
			t.Helper()
			err := a.RequireSynced(c, route.Admin)
			if errorReason(err) != want || (err == nil) != (want == "") {
				t.Errorf("RequireSynced(%s) = %v, want the reason %q", desc, err, want)
			}
		}

		f("anonymous, not synced", a.anonymousCaller(""), api.ReasonNoLeader)
		f("admin, not synced", &Caller{role: tokens.RoleAdmin}, "")
		f("reader, not synced", &Caller{role: tokens.RoleRead}, api.ReasonRole)

		close(a.tokensSynced)
		f("anonymous, synced", a.anonymousCaller(""), "")
	})
}

func TestIdentifyClient_NamesTheCauseAfterARefresh(t *testing.T) {
	admin := []storage.Token{{Name: "admin", Role: tokens.RoleAdmin, Secrets: []storage.Secret{{Hash: tokens.Hash("s3cret")}}}}
	f := func(atLeader []storage.Token, want string) {
		t.Helper()
		member := &fakeMember{tokens: admin}
		member.catchUp = func() { member.tokens = atLeader }
		a := New(Config{Store: member, Node: member})
		close(a.tokensSynced)

		ctx := route.NewContext(t.Context(), &route.Route{Permission: route.Read})
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil)
		if c, err := a.identifyClient(r, proof{secret: "unknown"}, route.Read); c != nil || errorReason(err) != want {
			t.Errorf("identifyClient with %d tokens at the leader = %v, %v; want the reason %s", len(atLeader), c, err, want)
		}
	}

	f(admin, api.ReasonBadToken)
	f(nil, api.ReasonNeedsCredentials)
}

// The success of an earlier refresh says nothing about a token that was created since.
func TestRefreshTokens_FailsBehindARefreshThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New(Config{Node: &fakeMember{catchUp: func() {}}})
		if !a.refreshTokens(t.Context()) {
			t.Fatal("refreshTokens = false, want true")
		}

		a.refreshLock <- struct{}{}
		if a.refreshTokens(t.Context()) {
			t.Error("refreshTokens behind another refresh = true, want false")
		}
	})
}
