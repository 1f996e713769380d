package fleet

import (
	"fmt"
	"net/url"
	"strconv"
)

// graphSteps is the number of points in each range query.
const graphSteps = 240

// Query is the request that one dashboard panel sends to the Prometheus HTTP API.
type Query struct {
	Name string
	Path string // URL path, including the query string
}

// Queries returns the queries of a typical dashboard whose time range ends at Unix time end.
func (c Config) Queries(end, stepSeconds int64) []Query {
	text := func(n int64) string { return strconv.FormatInt(n, 10) }
	start := end - (graphSteps-1)*stepSeconds
	instant := func(expr string) string {
		return "/api/v1/query?" + url.Values{"query": {expr}, "time": {text(end)}}.Encode()
	}
	graph := func(expr string) string {
		return "/api/v1/query_range?" + url.Values{"query": {expr}, "start": {text(start)}, "end": {text(end)}, "step": {text(stepSeconds)}}.Encode()
	}
	values := func(label string) string {
		return "/api/v1/label/" + label + "/values?" + url.Values{"match[]": {c.Name}, "start": {text(start)}, "end": {text(end)}}.Encode()
	}
	rate := func(by, filter, window string) string {
		return fmt.Sprintf("sum by (%s) (rate(%s%s[%s]))", by, c.Name, filter, window)
	}
	p99 := func(by, filter string) string { return "histogram_quantile(0.99, " + rate(by, filter, "5m") + ")" }
	slowestPods := "topk(10, " + p99("instance", "") + ")"
	service := min(1, c.Services()-1)
	return []Query{
		{"p50_1h", instant("histogram_quantile(0.5, " + rate("", "", "1h") + ")")},
		{"p99_1h", instant("histogram_quantile(0.99, " + rate("", "", "1h") + ")")},
		{"p99_5m", instant(p99("", ""))},
		{"p99_graph", graph(p99("", ""))},
		{"by_service", graph(p99("service", ""))},
		{"by_route", graph(p99("route", fmt.Sprintf("{service=%q}", Service(service))))},
		{"topk_pods", instant(slowestPods)},
		{"topk_graph", graph(slowestPods)},
		{"one_pod", graph(p99("", fmt.Sprintf("{instance=%q}", c.Pod(service, 0, end))))},
		{"filtered", graph(p99("", `{status=~"200|304|404",route!="/api/v1/r9"}`))},
		{"heat_map", graph(rate("", "", "5m"))},
		{"request_rate", graph("histogram_count(" + rate("", "", "5m") + ")")},
		{"list_services", values("service")},
		{"list_pods", values("instance")},
	}
}
