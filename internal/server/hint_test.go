package server_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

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
				f(method, `{"metric":"x_bucket{job=\"a\"}"}`, http.StatusNotFound, `query 'x{job=\"a\"}'`)
				f(method, `{"metric":"x[5m]"}`, http.StatusBadRequest, `query x with last=5m`)
			}
			f("Query", `{"metric":"x_bucket"}`, http.StatusNotFound, `; query x: unknown metric`)
			f("Query", `{"metric":"x_sum{instance=\"web-1\"}"}`, http.StatusNotFound, `x with stats=sum, nodes=web-1`)
			f("Query", `{"metric":"x{*}","quantiles":[99.9]}`, http.StatusBadRequest, `p99.9 is the quantile 0.999`)
			f("Query", `{"metric":"x{*}","by":"job"}`, http.StatusBadRequest, `use group_by`)
			f("Explain", `{"metric":"lat","base_metric":"x_count","last":"1h"}`, http.StatusNotFound, `query x`)
			f("Explain", `{"metric":"x_sum{job=\"a\",*}","base_metric":"x_sum","last":"1h"}`, http.StatusNotFound, `'x{job=\"a\"}'`)
			f("Query", `{"metric":"x{env=\"e\",job=\"a\",only}"}`, http.StatusNotFound, `'x{job=\"a\"}', which leaves out env=\"e\"`)
			f("Query", `{"metric":"x[5m] * 2"}`, http.StatusBadRequest, `last=5m, which leaves out a part of the expression`)
			f("Query", `{"metric":"x_count[5m]"}`, http.StatusBadRequest, `if x_count is a metric of its own, query x_count`)

			// Each hint is also data.
			f("Query", `{"metric":"x_sum{job=\"a\"}"}`, http.StatusNotFound, `"reason":"histogram_series"`)
			f("Query", `{"metric":"x_sum{job=\"a\"}"}`, http.StatusNotFound, `"metric":"x{job=\"a\",*}","stat":"sum"}`)
			f("Nodes", `{"metric":"x[5m]"}`, http.StatusBadRequest, `"metric":"x{*}","last":"5m"}`)
			f("Metrics", `{"selector":"x[5m]"}`, http.StatusBadRequest, `"reason":"promql"`)
			f("Metrics", `{"selector":"x{env=\"e\"}"}`, http.StatusOK, `"unmet_conditions"`)
			f("Metrics", `{"selector":"x{instance!=\"web-1\"}"}`, http.StatusOK, `"node_label"`)
			for _, method := range []string{"Query", "Outliers", "Explain"} {
				f(method, `{"metric":"old{instance=\"web-1\"}","last":"10m"}`, http.StatusOK, `"node_label"`)
			}

			request := &dmtv1.QueryRequest{Metric: "x{*}", By: "node", GroupBy: []string{"jb"}}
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
		_, err := tracker.Query(t.Context(), &dmtv1.QueryRequest{Metric: `x_bucket{dmt_cluster="c0",job="b"}`})
		wantReason(t, err, api.ReasonUnknownMetric, `query 'x{dmt_cluster="c0"}'`)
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
			for _, metric := range []string{"secret_bucket", `secret{a="b",only}`, `secret_sum{a="b"}`} {
				for secret, wantsHint := range map[string]bool{admin: true, limited: false} {
					request := &dmtv1.QueryRequest{Metric: metric}
					_, err := server.withToken(secret).tracker().Query(t.Context(), request)
					if hasHint := strings.Contains(fmt.Sprint(err), "query secret"); err == nil || hasHint != wantsHint {
						t.Errorf("Query(%s) = %v, want a hint: %t", metric, err, wantsHint)
					}
					if detail, _ := api.FromError(err); (detail.GetHint() != nil) != wantsHint {
						t.Errorf("Query(%s) has the detail %v, want a hint: %t", metric, detail, wantsHint)
					}

					list, err := server.withToken(secret).tracker().Metrics(t.Context(), &dmtv1.MetricsRequest{Selector: metric})
					if err != nil || (list.GetHint() != nil) != wantsHint {
						t.Errorf("Metrics(%s) = %v, %v; want a hint: %t", metric, list, err, wantsHint)
					}
				}
			}
		}
	})
}

func TestHints_GatewayTellsThatOneClusterHasQuarantinedAll(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		addAt(t, b, "hidden", "web-1", time.Now().Unix()-60, 1)
		if status, text := dial(t, b.Addr(0)).post("Quarantine", `{"metric":"hidden","nodes":["web-1"]}`); status != http.StatusOK {
			t.Fatalf("Quarantine = %d %s", status, text)
		}

		for _, gateway := range []string{startGateway(t, nil, a, b).Addr(), startGateway(t, nil, b, a).Addr()} {
			_, err := newAuthClient(t, gateway, nil).tracker().Query(t.Context(), &dmtv1.QueryRequest{Metric: "hidden"})
			wantReason(t, err, api.ReasonUnknownMetric, "all of its values are quarantined")
		}
	})
}

func TestHints_WarnOfANameThatIsReadAsAPattern(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		at := time.Now().Unix() - 60
		addAt(t, c, "shop", "worker1", at, 1)
		addAt(t, c, "shop", "worker2", at, 1)
		addAt(t, c, "shop", "worker[2]", at, 1)
		addAt(t, c, "secret", "worker[1]", at, 1)

		member := newAuthClient(t, c.Addr(0), nil)
		admin := shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, member)
		limited := shareToken(t, &dmtv1.Token{Name: "limited", Role: "read", Metrics: []string{"shop"}}, member.withToken(admin))

		for _, server := range []authClient{member, newAuthClient(t, startGateway(t, nil, c).Addr(), nil)} {
			f := func(token string, q *dmtv1.QueryRequest, want int) {
				t.Helper()
				q.Metric, q.Last = "shop", "1h"
				for read, text := range readEveryWay(t, server.withToken(token), q) {
					if got := strings.Count(text, "so it was read as a pattern"); got != want {
						t.Errorf("%s(%v) has %d warnings, want %d: %.2000s", read, q, got, want, text)
					}
				}
			}

			// The limited token does not know the node of the other metric.
			f(limited, &dmtv1.QueryRequest{Nodes: []string{"worker[1]"}}, 1)
			f(admin, &dmtv1.QueryRequest{Nodes: []string{"worker[1]"}}, 0)
			f(admin, &dmtv1.QueryRequest{Nodes: []string{"worker[12]", "worker[12]"}}, 1)
			f(admin, &dmtv1.QueryRequest{Exclude: []string{"worker[12]"}}, 1)

			f(limited, &dmtv1.QueryRequest{Nodes: []string{"worker[2]", `worker\[2]`, "w*[12]"}}, 0)
			f(limited, &dmtv1.QueryRequest{Nodes: []string{"worker[1]"}, NodeSyntax: new("pattern")}, 0)
			f(limited, &dmtv1.QueryRequest{Nodes: []string{"worker[3]"}}, 0) // it is unmatched
		}
	})
}

// readEveryWay returns the response of each kind of read that can express q, as text.
func readEveryWay(t *testing.T, a authClient, q *dmtv1.QueryRequest) map[string]string {
	t.Helper()
	body, err := protojson.Marshal(q)
	if err != nil {
		t.Fatal(err)
	}
	texts := map[string]string{"Query": a.call(t, "Query", string(body)), "Explain": a.call(t, "Explain", string(body))}

	stream, err := a.tracker().QueryStream(t.Context(), q)
	if err != nil || !stream.Receive() {
		t.Fatalf("QueryStream(%v) has no header: %v", q, err)
	}
	texts["QueryStream"] = stream.Msg().String()
	stream.Close()

	if len(q.GetExclude()) > 0 {
		return texts
	}
	texts["Outliers"] = a.call(t, "Outliers", string(body))

	request := &dmtv1.SketchesRequest{Metric: q.GetMetric(), Nodes: q.GetNodes(), NodeSyntax: q.NodeSyntax}
	sketches, err := a.tracker().Sketches(t.Context(), request)
	if err != nil {
		t.Fatal(err)
	}
	defer sketches.Close()
	for sketches.Receive() {
		texts["Sketches"] = sketches.Msg().String()
	}

	if q.NodeSyntax == nil {
		form := url.Values{"metric": {q.GetMetric()}, "last": {q.GetLast()}, "node": q.GetNodes()}
		_, texts["the page"] = a.send(t, http.MethodGet, "/metric?"+form.Encode(), "", "", nil)
	}
	return texts
}
