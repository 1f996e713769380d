package server_test

import (
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestRetentionRules_LimitedTokenSeesOnlyItsNames(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "shop_lat", "web-1", time.Now().Unix(), 1)
		addAt(t, c, "salary", "web-1", time.Now().Unix(), 1)
		anonymous := newAuthClient(t, c.Addr(0), nil)
		admin := anonymous.withToken(anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		shop := anonymous.withToken(admin.createToken(t, &dmtv1.Token{Name: "shop", Role: "read", Metrics: []string{"shop_*"}}))

		hide := connect.NewRequest(&dmtv1.QuarantineRequest{Metric: "salary_2", Reason: "test"})
		if _, err := admin.tracker().Quarantine(t.Context(), hide); err != nil {
			t.Fatal(err)
		}

		for _, pattern := range []string{"s*", "salary"} {
			set := &dmtv1.SetRetentionRuleRequest{Rule: &dmtv1.RetentionRule{Pattern: pattern, MaxAge: "30d"}}
			if _, err := shop.tracker().SetRetentionRule(t.Context(), connect.NewRequest(set)); connect.CodeOf(err) != connect.CodePermissionDenied {
				t.Errorf("SetRetentionRule of a reader = %v, want permission denied", err)
			}
			if _, err := admin.tracker().SetRetentionRule(t.Context(), connect.NewRequest(set)); err != nil {
				t.Fatal(err)
			}
		}

		for _, preview := range []*dmtv1.RetentionRule{nil, {Pattern: "*", MaxAge: "1d"}} {
			res := messageOf(shop.tracker().RetentionRules(t.Context(), connect.NewRequest(&dmtv1.RetentionRulesRequest{Preview: preview})))
			if got := res.String(); !strings.Contains(got, "shop_lat") || strings.Contains(got, "salary") {
				t.Errorf("RetentionRules with the preview %v = %s, want shop_lat and nothing of salary", preview, got)
			}
		}
	})
}
