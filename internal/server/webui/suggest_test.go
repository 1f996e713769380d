package webui

import (
	"net/url"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
)

func TestSuggestion_LeadsToTheValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{route="/pay",zone="a"}`, "web-1", 1)
		nodetest.Add(t, node, `retry_count{a="b"}`, "web-1", 1)

		f := func(text, selector string, parameters ...string) {
			t.Helper()
			parameters = append(parameters, ">"+selector+"</a>?", "!No values have been recorded")
			wantPage(t, get, "/metric?metric="+url.QueryEscape(text), parameters...)
			wantPage(t, get, "/?q="+url.QueryEscape(text), parameters...)
		}
		f(`lat{route="/other"}`, "lat")
		f(`lat{job="api",route="/pay"}`, `lat{route="/pay"}`)
		f("lat_bucket", "lat")
		f(`sum by (instance) (rate(lat_count[5m]))`, "lat", "by=node&graph=rate&")
		f(`histogram_quantile(0.95, sum by (le, zone) (rate(lat_bucket{route="/pay",instance="web-1"}[5m])))`,
			`lat{route="/pay"}`, "by=zone&graph=p95&", "node=web-1")

		wantPage(t, get, "/metric?metric=retry_count", "!Did you mean")
		wantPage(t, get, "/metric?metric=absent_bucket", "No values have been recorded", "!Did you mean")
		wantPage(t, get, "/?q=absent_bucket", "No metric matches this search", "!Did you mean")
		wantPage(t, get, "/metric?metric=lat&last=soon", "!Did you mean")
	})
}

func TestPlot_HasHintAndWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{route="/pay"}`, "worker1", 1)

		wantPage(t, get, "/plot.svg?metric=lat_bucket", "query lat")
		wantPage(t, get, "/plot.svg?metric=lat&node=worker[1]", "node read as a pattern")
		wantPage(t, get, "/plot.svg?metric=lat&node=worker1", "<svg", "!pattern:")
	})
}
