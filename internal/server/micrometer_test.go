package server_test

import (
	"net/http"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestMicrometer_ScrapedLongTaskTimersAreNoLoss(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		send := func(name string, value float64, more ...string) {
			labels := writetest.Labels(append([]string{"__name__", name, "instance", "web"}, more...)...)
			body := writetest.Compressed(writetest.Sample(labels, time.Now().Truncate(time.Minute), value))
			if status, response := remoteWrite(t, c.Addr(0), body); status != http.StatusNoContent {
				t.Fatalf("remote write of %s = %d %q, want 204", name, status, response)
			}
		}

		// Each series has its own request, as if each were in another shard.
		for _, active := range []float64{4, 1, 6, 0, 3} {
			for name, mark := range map[string]string{"a_seconds": "_gcount", "b_seconds": "_active_count", "c_active_seconds": "_max"} {
				send(name+"_bucket", active, "le", "120")
				send(name+"_bucket", active, "le", "+Inf")
				send(name+mark, active)
			}
			time.Sleep(time.Minute)
		}

		got, err := c.Client().Senders(t.Context(), "")
		if err != nil || len(got.Outcomes) < 3 || storedValueCount(t, c.Server(0)) != 0 {
			t.Fatalf("Senders = %+v, %v, want rows of three names and no stored values", got, err)
		}
		for _, o := range got.Outcomes {
			if o.Effect != "expected" {
				t.Errorf("Senders lists %+v, want only expected outcomes", o)
			}
		}
	})
}

func TestMicrometer_SummariesFireNoShippedRule(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		export := exportOf("web", "orders", 0, time.Now(), time.Now())
		summary := &metrics.Summary{DataPoints: []*metrics.SummaryDataPoint{{Count: 1}}}
		export.ResourceMetrics[0].ScopeMetrics[0].Metrics[0].Data = &metrics.Metric_Summary{Summary: summary}
		body, err := proto.Marshal(export)
		if err != nil {
			t.Fatal(err)
		}
		postExport(t, c.Addr(0), "application/x-protobuf", "", body)

		_, page := dial(t, c.Addr(0)).get("/metrics")
		refusal := regexp.MustCompile(`dmt_refusals_total\{.*protocol="otlp".*\}`).FindString(page)
		promQL := parser.NewParser(parser.Options{})
		series, err := promQL.ParseMetric(refusal)
		if err != nil || series.Get("reason") != "summary" {
			t.Fatalf("the refusal is %q, %v, want the reason summary", refusal, err)
		}

		rules, err := os.ReadFile("../../docs/grafana/alerts.yaml")
		if err != nil {
			t.Fatal(err)
		}
		selector := regexp.MustCompile(`dmt_refusals_total\{.*\}`).Find(rules)
		matchers, err := promQL.ParseMetricSelector(string(selector))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range matchers {
			if !m.Matches(series.Get(m.Name)) {
				return
			}
		}
		t.Errorf("the rule on %s selects %s", selector, refusal)
	})
}
