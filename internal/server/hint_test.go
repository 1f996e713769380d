package server_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestHints_AreTheSameOnMemberAndGateway(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		now := time.Now().Unix()
		addAt(t, a, `x{job="a",route="/pay"}`, "web-1", now-60, 1)
		addAt(t, a, `old`, "web-1", now-7200, 1)
		addAt(t, a, `old{job="a"}`, "web-1", now-60, 1)
		gateway := startGateway(t, nil, a, b).Addr()

		for _, address := range []string{a.Addr(0), gateway} {
			f := func(method, body string, wantStatus int, want string) {
				t.Helper()
				if status, text := dial(t, address).post(method, body); status != wantStatus || !strings.Contains(text, want) {
					t.Errorf("%s(%s) at %s = %d %s, want %d with %s", method, body, address, status, text, wantStatus, want)
				}
			}

			for _, method := range []string{"Query", "Outliers", "Nodes"} {
				f(method, `{"metric":"x{job=\"a\"}"}`, http.StatusNotFound, `query 'x{job=\"a\",*}'`)
				f(method, `{"metric":"x[5m]"}`, http.StatusBadRequest, `query 'x{*}' with last=5m`)
			}
			f("Query", `{"metric":"x"}`, http.StatusNotFound, `; query 'x{*}': unknown metric`)
			f("Query", `{"metric":"x_sum{instance=\"web-1\"}"}`, http.StatusNotFound, `'x{*}' with stats=sum, nodes=web-1`)
			f("Query", `{"metric":"old","last":"1h"}`, http.StatusOK, `query 'old{*}'`)
			f("Query", `{"metric":"x{*}","quantiles":[99.9]}`, http.StatusBadRequest, `p99.9 is the quantile 0.999`)
			f("Query", `{"metric":"x{*}","by":"job"}`, http.StatusBadRequest, `use group_by`)
			f("Explain", `{"metric":"lat","base_metric":"x_count","last":"1h"}`, http.StatusNotFound, `query 'x{*}'`)
			f("Explain", `{"metric":"x_sum{job=\"a\",*}","base_metric":"x_sum","last":"1h"}`, http.StatusNotFound, `'x{job=\"a\",*}'`)
			f("Query", `{"metric":"x{env=\"e\",job=\"a\"}"}`, http.StatusNotFound, `'x{job=\"a\",*}', which leaves out env=\"e\"`)
			f("Query", `{"metric":"x[5m] * 2"}`, http.StatusBadRequest, `last=5m, which leaves out a part of the expression`)
			f("Query", `{"metric":"x_count[5m]"}`, http.StatusBadRequest, `if x_count is a metric of its own, query 'x_count{*}'`)

			request := connect.NewRequest(&dmtv1.QueryRequest{Metric: "x{*}", By: "node", GroupBy: []string{"jb"}})
			stream, err := newAuthClient(t, address, nil).tracker().QueryStream(t.Context(), request)
			if err != nil || !stream.Receive() {
				t.Fatalf("QueryStream at %s has no header: %v", address, err)
			}
			if head := fmt.Sprint(api.StringsFromProto(stream.Msg().GetHead().GetWarnings())); !strings.Contains(head, "job, route") {
				t.Errorf("QueryStream at %s warns %s, want the labels", address, head)
			}
			stream.Close()
		}

		// A hint keeps the selected clusters.
		tracker := newAuthClient(t, gateway, nil).tracker()
		_, err := tracker.Query(t.Context(), connect.NewRequest(&dmtv1.QueryRequest{Metric: `x{dmt_cluster="c0",job="b"}`}))
		wantReason(t, err, api.ReasonUnknownMetric, `query 'x{dmt_cluster="c0",*}'`)
	})
}

func TestHints_StayInTheScopeOfTheToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, `secret{plan="x"}`, "vault-1", time.Now().Unix()-60, 2)

		member := newAuthClient(t, c.Addr(0), nil)
		admin := shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, member)
		scope := []string{"secret_*"}
		limited := shareToken(t, &dmtv1.Token{Name: "limited", Role: "read", Metrics: scope}, member.withToken(admin))

		for _, server := range []authClient{member, newAuthClient(t, startGateway(t, nil, c).Addr(), nil)} {
			for _, metric := range []string{"secret", "secret_bucket", `secret{a="b"}`, `secret_sum{a="b"}`} {
				for secret, wantsHint := range map[string]bool{admin: true, limited: false} {
					request := connect.NewRequest(&dmtv1.QueryRequest{Metric: metric})
					_, err := server.withToken(secret).tracker().Query(t.Context(), request)
					if hasHint := strings.Contains(fmt.Sprint(err), "secret{*}"); err == nil || hasHint != wantsHint {
						t.Errorf("Query(%s) = %v, want a hint: %t", metric, err, wantsHint)
					}
				}
			}
		}
	})
}
