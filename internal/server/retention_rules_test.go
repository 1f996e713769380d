package server_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

// The rule of one cluster also hides the old values of the other. Only the other has any.
func TestRetentionRules_GatewayTellsOfTheRuleOfOneCluster(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		addAt(t, b, "lat", "web-2", time.Now().Add(-5*24*time.Hour).Unix(), 900)
		set := &dmtv1.SetRetentionRuleRequest{Rule: &dmtv1.RetentionRule{Pattern: "lat", MaxAge: "1d"}}
		if _, err := dial(t, a.Addr(0)).tracker().SetRetentionRule(t.Context(), set); err != nil {
			t.Fatal(err)
		}
		gateway := dial(t, startGateway(t, nil, a, b).Addr())

		const expired, note = "have expired", "results of lat have the shorter retention of c0"
		f := func(last string, wantExpired, wantNote bool) {
			t.Helper()
			res := messageOf(gateway.tracker().Query(t.Context(), &dmtv1.QueryRequest{Metric: "lat", Last: last}))
			warnings := strings.Join(api.StringsFromProto(res.GetWarnings()), "\n")
			hasExpired := res.GetExpiredBefore() != nil
			if hasExpired != wantExpired || strings.Contains(warnings, expired) != wantExpired || strings.Contains(warnings, note) != wantNote {
				t.Errorf("last %q: expired_before = %v, warnings %q; want expiry: %v, a note on c0: %v",
					last, res.GetExpiredBefore(), warnings, wantExpired, wantNote)
			}
		}
		f("7d", true, true)
		f("", false, true)
		f("1h", false, false)

		wantPage(t, gateway, "/metric?metric=lat&last=7d", http.StatusOK, expired, note)
		wantPage(t, gateway, "/plot.svg?metric=lat&last=7d", http.StatusOK, "expired before ")
		wantPage(t, gateway, "/changes?last=7d", http.StatusOK, "beyond the retention of lat")
		wantPage(t, gateway, instantQuery("sum(increase(lat_count[7d]))"), http.StatusOK, "have expired", note)
	})
}

// A series that is listed although its values are hidden would have a false rate of 0.
func TestGateway_ListsWithTheShortestRetention(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		short, long := startCluster(t, 1), startCluster(t, 1)
		then := time.Now().Add(-20 * 24 * time.Hour).Unix()
		addAt(t, long, "bygone", "gone", then, 1)
		addAt(t, long, "lat", "gone", then, 1)
		addAt(t, long, "lat", "here", time.Now().Unix()-60, 1)

		tiers := window.ForeverTiers()
		for i := range tiers {
			tiers[i].KeepNode, tiers[i].KeepFleet = 7*int64(window.Day), 7*int64(window.Day)
		}
		if err := short.Server(0).Node().SetRetention(t.Context(), tiers); err != nil {
			t.Fatal(err)
		}
		gateway := dial(t, startGateway(t, nil, short, long).Addr())

		for selector, want := range map[string]int{"": 1, "bygone": 0, "bygone{*}": 0} {
			res, err := gateway.tracker().Metrics(t.Context(), &dmtv1.MetricsRequest{Selector: selector})
			if err != nil || len(res.GetMetrics()) != want {
				t.Errorf("Metrics(%q) = %v, %v; want %d metrics", selector, res, err, want)
			}
		}
		res, err := gateway.tracker().Nodes(t.Context(), &dmtv1.NodesRequest{Metric: "lat"})
		if err != nil || len(res.GetNodes()) != 1 {
			t.Errorf("Nodes = %v, %v; want only here", res, err)
		}

		wantPage(t, gateway, "/api/v1/label/instance/values?start=0", http.StatusOK, `["here"]`)
		wantPage(t, gateway, fmt.Sprint(instantQuery("increase(lat_count[5m])"), "&time=", then+60), http.StatusOK, `"result":[]`)
		wantPage(t, gateway, "/changes?last=30d", http.StatusOK, "beyond the retention of bygone, lat")
	})
}

func TestMetricPage_TellsOfExpiredNodeRows(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "lat", "slow", time.Now().Add(-20*24*time.Hour).Unix(), 900)
		addAt(t, c, "lat", "slow", time.Now().Unix()-60, 50)
		addAt(t, c, "lat", "fast", time.Now().Unix()-60, 60)

		tiers := window.ForeverTiers()
		for i := range tiers {
			tiers[i].KeepNode = 7 * int64(window.Day)
			tiers[i].KeepFleet = max(tiers[i].KeepFleet, 60*int64(window.Day))
		}
		if err := c.Server(0).Node().SetRetention(t.Context(), tiers); err != nil {
			t.Fatal(err)
		}

		for _, path := range []string{"/metric?metric=lat&last=30d", "/metric?metric=lat&last=30d&by=node"} {
			wantPage(t, dial(t, c.Addr(0)), path, http.StatusOK, "the figures of single nodes begin at")
		}
	})
}

func TestRetentionRules_LimitedTokenSeesOnlyItsNames(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "shop_lat", "web-1", time.Now().Unix(), 1)
		addAt(t, c, "salary", "web-1", time.Now().Unix(), 1)
		anonymous := newAuthClient(t, c.Addr(0), nil)
		admin := anonymous.withToken(anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		shop := anonymous.withToken(admin.createToken(t, &dmtv1.Token{Name: "shop", Role: "read", Metrics: []string{"shop_*"}}))

		hide := &dmtv1.QuarantineRequest{Metric: "salary_2", Reason: "test"}
		if _, err := admin.tracker().Quarantine(t.Context(), hide); err != nil {
			t.Fatal(err)
		}

		for _, pattern := range []string{"s*", "salary"} {
			set := &dmtv1.SetRetentionRuleRequest{Rule: &dmtv1.RetentionRule{Pattern: pattern, MaxAge: "30d"}}
			if _, err := shop.tracker().SetRetentionRule(t.Context(), set); connect.CodeOf(err) != connect.CodePermissionDenied {
				t.Errorf("SetRetentionRule of a reader = %v, want permission denied", err)
			}
			if _, err := admin.tracker().SetRetentionRule(t.Context(), set); err != nil {
				t.Fatal(err)
			}
		}

		for _, preview := range []*dmtv1.RetentionRule{nil, {Pattern: "*", MaxAge: "1d"}} {
			res := messageOf(shop.tracker().RetentionRules(t.Context(), &dmtv1.RetentionRulesRequest{Preview: preview}))
			if got := res.String(); !strings.Contains(got, "shop_lat") || strings.Contains(got, "salary") {
				t.Errorf("RetentionRules with the preview %v = %s, want shop_lat and nothing of salary", preview, got)
			}
		}
	})
}
