package server_test

import (
	"maps"
	"net/http"
	"slices"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
)

func TestBegin_ShowsOnlyTheSpellingsInTheScopeOfTheToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		admin := newAuthClient(t, startCluster(t, 1).Addr(0), nil)
		admin.secret = admin.createToken(t, &dmtv1.Token{Name: "admin", Role: tokens.RoleAdmin})
		reader := admin.withToken(admin.createToken(t, &dmtv1.Token{Name: "reader", Role: tokens.RoleRead, Metrics: []string{"own*"}}))
		for _, metric := range []string{"own_ue9_x", "other_ue9_x"} {
			req := &dmtv1.AddValuesRequest{Metric: metric, Node: "n", Values: []int64{1}}
			if _, err := admin.tracker().AddValues(t.Context(), req); err != nil {
				t.Fatal(err)
			}
		}

		f := func(desc string, caller authClient, want ...string) {
			t.Helper()
			client := dmtv1connect.NewFederationClient(&http.Client{Transport: caller}, caller.baseURL)
			res, err := client.Begin(t.Context(), new(dmtv1.BeginRequest))
			if err != nil {
				t.Fatal(err)
			}
			if got := slices.Sorted(maps.Keys(res.GetSpellings())); !slices.Equal(got, want) {
				t.Errorf("Begin as %s has the spellings %v, want %v", desc, got, want)
			}
		}
		f("admin", admin, "other_x", "own_x")
		f("a limited reader", reader, "own_x")
	})
}
