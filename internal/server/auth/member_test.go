package auth

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestWrap_PublicRoutesServeMembersOnlyDuringAnUpgrade(t *testing.T) {
	member := &fakeMember{tokens: []storage.Token{{Name: "admin", Role: tokens.RoleAdmin, Secrets: []storage.Secret{{Hash: tokens.Hash("s3cret")}}}}}
	a := New(Config{Store: member, Node: member, Errors: nodetest.Errors, Audit: slog.New(slog.DiscardHandler), AnyHost: true})
	close(a.tokensSynced)
	f := func(rt route.Route, want string, headers ...string) {
		t.Helper()
		r := httptest.NewRequestWithContext(route.NewContext(t.Context(), &rt), http.MethodPost, "/", nil)
		for _, h := range headers {
			r.Header.Set(h, "Bearer s3cret")
		}
		got := "denied"
		a.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			got = "served"
			if api.IsForwarded(r.Header) {
				got = "forwarded"
			}
		})).ServeHTTP(httptest.NewRecorder(), r)
		if got != want {
			t.Errorf("%+v with %q, upgraded %v: %s, want %s", rt, headers, member.upgraded, got, want)
		}
	}
	change := route.Route{Permission: route.Admin, AtLeader: true}
	join := route.Route{Permission: route.Admin, AtLeader: true, Pattern: dmtv1connect.TrackerJoinProcedure}
	f(change, "forwarded", api.ForwardedHeader)
	f(change, "denied")
	f(change, "denied", api.ForwardedHeader, "Via")
	f(change, "denied", api.ForwardedHeader, api.AnonymousHeader)
	f(route.Route{Permission: route.Admin}, "denied", api.ForwardedHeader)
	f(join, "served")
	f(join, "denied", "Via")
	member.upgraded = true
	f(change, "denied", api.ForwardedHeader)
	// the forwarded header is removed, because it would bypass the audit log
	f(change, "served", api.ForwardedHeader, "Authorization")
	f(join, "denied")
	member.upgraded, a.cfg.RequireMemberTLS = false, true
	f(change, "denied", api.ForwardedHeader)
}
