package fleet

import (
	"fmt"
	"net/url"
	"strconv"
)

// GraphSteps is the number of points in each range query.
const GraphSteps = 240

// Query is the request that one dashboard panel sends to the Prometheus HTTP API.
type Query struct {
	Name string
	Path string // URL path, including the query string

	// IsByPod means that the query returns or ranks the single pods of its whole time range.
	IsByPod bool
}

// Queries returns the queries of a typical dashboard whose time range ends at Unix time end. As in Grafana,
// its graphs end on the last multiple of their step, and their window is $__rate_interval.
func (c Config) Queries(end, stepSeconds int64) []Query {
	text := func(n int64) string { return strconv.FormatInt(n, 10) }
	lastStep := end - end%stepSeconds
	start := lastStep - (GraphSteps-1)*stepSeconds
	graphWindow := text(max(stepSeconds+c.IntervalSeconds, 4*c.IntervalSeconds)) + "s"

	service := min(1, c.Services()-1)
	onePod := c.Pod(service, 0, lastStep)
	if lastStep <= c.Begin {
		onePod = pastPodName(service, 0, 1+int((c.Begin-lastStep)/secondsPerDay)) // a wide step ends before any live pod
	}

	instant := func(expr string) string {
		return "/api/v1/query?" + url.Values{"query": {expr}, "time": {text(end)}}.Encode()
	}
	graph := func(expr string) string {
		return "/api/v1/query_range?" + url.Values{"query": {expr}, "start": {text(start)}, "end": {text(lastStep)}, "step": {text(stepSeconds)}}.Encode()
	}
	values := func(label, filter string) string {
		form := url.Values{"match[]": {c.Name + filter}, "start": {text(start)}, "end": {text(end)}}
		return "/api/v1/label/" + label + "/values?" + form.Encode()
	}
	rate := func(by, filter, window string) string {
		return fmt.Sprintf("sum by (%s) (rate(%s%s[%s]))", by, c.Name, filter, window)
	}
	p99Of := func(by, filter, window string) string {
		return "histogram_quantile(0.99, " + rate(by, filter, window) + ")"
	}
	p99 := func(by, filter string) string { return p99Of(by, filter, graphWindow) }

	if c.Classic {
		team := fmt.Sprintf(`cluster="main",namespace=%q`, namespaceOf(service))
		job := fmt.Sprintf("%s,job=%q", team, Service(service))
		sum := func(by, series, filter string) string { return rate(by, series+"{"+filter+"}", graphWindow) }
		quantile := func(by, filter string) string { return p99(by, "_bucket{"+filter+"}") }
		within := func(edge string) string { return sum("job", "_bucket", `status!~"5..",le=`+strconv.Quote(edge)) }
		errorRatio := func(window string) string {
			return rate("job", `_count{status=~"5.."}`, window) + " / " + rate("job", "_count", window)
		}
		return []Query{
			{Name: "p99_graph", Path: graph(quantile("le", ""))},
			{Name: "p99_by_job", Path: graph(quantile("le, job", `cluster="main",method="GET",status!~"5.."`))},
			{Name: "p99_by_route", Path: graph(quantile("le, route", job+`,status=~"2.."`))},
			{Name: "p99_by_pod", Path: graph(quantile("le, pod", team)), IsByPod: true},
			{Name: "one_pod", Path: graph(quantile("le", fmt.Sprintf("%s,pod=%q", team, onePod)))},
			{Name: "request_rate", Path: graph(sum("method, status", "_count", team))},
			{Name: "error_ratio", Path: graph(errorRatio(graphWindow))},
			{Name: "apdex", Path: graph("(" + within("0.1") + " + " + within("0.5") + ") / 2 / " + sum("job", "_count", ""))},
			{Name: "mean_by_route", Path: graph(sum("route", "_sum", team+`,status="200"`) + " / " + sum("route", "_count", team+`,status="200"`))},
			{Name: "mean_by_series", Path: graph(fmt.Sprintf("rate(%[1]s_sum{%[2]s}[%[3]s]) / rate(%[1]s_count{%[2]s}[%[3]s])", c.Name, job, graphWindow)), IsByPod: true},
			{Name: "heat_map", Path: graph(sum("le", "_bucket", team+`,method="GET"`))},
			{Name: "alert_p99", Path: instant(p99Of("le, job, route", `_bucket{status!~"5.."}`, "5m") + " > 1")},
			{Name: "alert_errors", Path: instant(errorRatio("30m"))},
			{Name: "list_namespaces", Path: values("namespace", `_count{cluster="main"}`)},
			{Name: "list_pods", Path: values("pod", "_count{"+job+"}"), IsByPod: true},
		}
	}
	return []Query{
		{Name: "p50_1h", Path: instant("histogram_quantile(0.5, " + rate("", "", "1h") + ")")},
		{Name: "p99_1h", Path: instant("histogram_quantile(0.99, " + rate("", "", "1h") + ")")},
		{Name: "p99_5m", Path: instant(p99Of("", "", "5m"))},
		{Name: "p99_graph", Path: graph(p99("", ""))},
		{Name: "by_service", Path: graph(p99("service", ""))},
		{Name: "by_route", Path: graph(p99("route", fmt.Sprintf("{service=%q}", Service(service))))},
		{Name: "topk_pods", Path: instant("topk(10, " + p99Of("instance", "", "5m") + ")")},
		{Name: "topk_graph", Path: graph("topk(10, " + p99("instance", "") + ")"), IsByPod: true},
		{Name: "one_pod", Path: graph(p99("", fmt.Sprintf("{instance=%q}", onePod)))},
		{Name: "filtered", Path: graph(p99("", `{status=~"200|304|404",route!="/api/v1/r9"}`))},
		{Name: "heat_map", Path: graph(rate("", "", graphWindow))},
		{Name: "request_rate", Path: graph("histogram_count(" + rate("", "", graphWindow) + ")")},
		{Name: "list_services", Path: values("service", "")},
		{Name: "list_pods", Path: values("instance", ""), IsByPod: true},
	}
}
