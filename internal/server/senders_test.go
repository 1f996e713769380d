package server_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

var lateOutcome = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Loss, Code: "late", Remedy: "send in order"}

func TestSenders_MergesTheMembers(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		for i, node := range []string{"a", "b", "c"} {
			time.Sleep(time.Second)
			server.RecordOutcome(c.Server(i), outcome.Reason{Code: "increase"}, outcome.Point{Metric: "fine", Values: 5})
			server.RecordOutcome(c.Server(i), lateOutcome, outcome.Point{Metric: "pay", Node: node, At: time.Now().Add(-time.Hour).UnixNano()})
		}
		future := entry(t, "sketch", "a", 1, 2)
		future.Start = time.Now().Add(24*time.Hour).Unix() / 10 * 10
		if _, err := dial(t, c.Addr(c.Follower())).tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1, future))); err != nil {
			t.Fatal(err)
		}
		f := func(wantState string, wantCounted uint64) {
			t.Helper()
			time.Sleep(10 * time.Second)
			got, err := c.Client().Senders(t.Context(), "")
			if err != nil || len(got.Outcomes) != 3 || len(got.Members) != 3 || got.Members[2].State != wantState {
				t.Fatalf("Senders = %+v, %v, want 3 rows and the last member %s", got, err, wantState)
			}
			if r := got.Outcomes[0]; r.Name != "pay" || r.Points != 3 || r.Node != "c" || r.Lag != time.Hour {
				t.Errorf("first row = %+v, want 3 points of pay with the latest example", r)
			}
			if r := got.Outcomes[1]; r.Name != "sketch" || r.Reason != "too_new" || r.Points != 1 || r.Values != 2 {
				t.Errorf("second row = %+v, want the forwarded sketch once", r)
			}
			if r := got.Outcomes[2]; r.Values != wantCounted {
				t.Errorf("last row = %+v, want %d values", r, wantCounted)
			}
		}
		f("ok", 15)
		c.Kill(2)
		f("unreachable", 10)
	})
}

func TestSenders_ProblemsAppearOnEveryMember(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		// A longer timeout means fewer heartbeats in the idle minutes below.
		c := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{TimeoutScale: 2}})
		addAt(t, c, `pay{__res_unit="s"}`, "web", time.Now().Unix(), 1)
		leader, follower := c.Leader(), c.Follower()
		deliberate := outcome.Reason{Kind: outcome.Ignored, Code: "gauge", Remedy: "not a counter"}
		for range 3 {
			server.RecordOutcome(c.Server(leader), lateOutcome, outcome.Point{Metric: "pay"})
			server.RecordOutcome(c.Server(leader), deliberate, outcome.Point{Metric: "seats"})
			time.Sleep(30 * time.Second)
		}
		h := dial(t, c.Addr(follower))
		f := func(target, text string, want bool) {
			t.Helper()
			var response string
			if method, body, isRPC := strings.Cut(target, " "); isRPC {
				_, response = h.post(method, body)
			} else {
				_, response = h.get(target)
			}
			if strings.Contains(response, text) != want {
				t.Errorf("%s = %s, want containing %q to be %v", target, response, text, want)
			}
		}
		const quote = "3 ignored (gauge: not a counter)"
		_, err := c.Client().Query(t.Context(), window.Query{Metric: "seats"})
		if !errors.Is(err, client.ErrUnknownMetric) || !strings.HasSuffix(err.Error(), quote) {
			t.Errorf("Query(seats) = %v, want an unknown metric with %q", err, quote)
		}
		for _, target := range []string{
			`QueryStream {"metric":"seats{*}"}`, `Nodes {"metric":"seats"}`, "/metric?metric=seats", "/api/v1/query?query=rate(seats_count[5m])",
		} {
			f(target, quote, true)
		}
		c.Kill(leader) // the copies of its rows must stay, and then expire
		for _, want := range []bool{true, false} {
			time.Sleep(20 * time.Second)
			for _, target := range []string{
				`Query {"metric":"pay"}`, `QueryStream {"metric":"pay{*}"}`, `Outliers {"metric":"pay"}`, "/metric?metric=pay",
				"/api/v1/query?query=rate(pay_count[5m])", "/api/v1/query?query=rate(pay_sum[5m])",
				"/api/v1/query?query=histogram_quantile(0.5,rate(pay_seconds_bucket[5m]))",
			} {
				f(target, "pay lacks values", want)
			}
			f("Status {}", `"continuing_loss":["pay"]`, want)
			f("/", "Continuing loss", want)
			f("/metrics", "\ndmt_senders_continuing_loss 1\n", want)
			f("/senders", "send in order", true)
			if want {
				time.Sleep(15 * time.Minute)
			}
		}
	})
}
