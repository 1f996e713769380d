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
	values := func(label, filter string) string {
		form := url.Values{"match[]": {c.Name + filter}, "start": {text(start)}, "end": {text(end)}}
		return "/api/v1/label/" + label + "/values?" + form.Encode()
	}
	rate := func(by, filter, window string) string {
		return fmt.Sprintf("sum by (%s) (rate(%s%s[%s]))", by, c.Name, filter, window)
	}
	p99 := func(by, filter string) string { return "histogram_quantile(0.99, " + rate(by, filter, "5m") + ")" }
	slowestPods := "topk(10, " + p99("instance", "") + ")"
	service := min(1, c.Services()-1)
	if c.Classic {
		team := fmt.Sprintf(`cluster="main",namespace=%q`, namespaceOf(service))
		job := fmt.Sprintf("%s,job=%q", team, Service(service))
		sum := func(by, series, filter string) string { return rate(by, series+"{"+filter+"}", "5m") }
		quantile := func(by, filter string) string { return p99(by, "_bucket{"+filter+"}") }
		within := func(edge string) string { return sum("job", "_bucket", `status!~"5..",le=`+strconv.Quote(edge)) }
		errorRatio := func(window string) string {
			return rate("job", `_count{status=~"5.."}`, window) + " / " + rate("job", "_count", window)
		}
		return []Query{
			{"p99_graph", graph(quantile("le", ""))},
			{"p99_by_job", graph(quantile("le, job", `cluster="main",method="GET",status!~"5.."`))},
			{"p99_by_route", graph(quantile("le, route", job+`,status=~"2.."`))},
			{"p99_by_pod", graph(quantile("le, pod", team))},
			{"one_pod", graph(quantile("le", fmt.Sprintf("%s,pod=%q", team, c.Pod(service, 0, end))))},
			{"request_rate", graph(sum("method, status", "_count", team))},
			{"error_ratio", graph(errorRatio("5m"))},
			{"apdex", graph("(" + within("0.1") + " + " + within("0.5") + ") / 2 / " + sum("job", "_count", ""))},
			{"mean_by_route", graph(sum("route", "_sum", team+`,status="200"`) + " / " + sum("route", "_count", team+`,status="200"`))},
			{"mean_by_series", graph(fmt.Sprintf("rate(%[1]s_sum{%[2]s}[5m]) / rate(%[1]s_count{%[2]s}[5m])", c.Name, job))},
			{"heat_map", graph(sum("le", "_bucket", team+`,method="GET"`))},
			{"alert_p99", instant(quantile("le, job, route", `status!~"5.."`) + " > 1")},
			{"alert_errors", instant(errorRatio("30m"))},
			{"list_namespaces", values("namespace", `_count{cluster="main"}`)},
			{"list_pods", values("pod", "_count{"+job+"}")},
		}
	}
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
		{"list_services", values("service", "")},
		{"list_pods", values("instance", "")},
	}
}
