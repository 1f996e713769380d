package main

import (
	"encoding/json"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

// largeRead is a request that needs much memory.
type largeRead struct {
	name, path  string
	contentType string // empty for a GET
	body        string
}

// fields are the fields of a request in JSON.
type fields map[string]any

func rpcRead(name, method string, parts ...fields) largeRead {
	all := make(fields)
	for _, part := range parts {
		for key, value := range part {
			all[key] = value
		}
	}
	body, err := json.Marshal(all)
	cli.Must(err)
	return largeRead{name, "/dmt.v1.Tracker/" + method, "application/json", string(body)}
}

// inProtobuf converts a read in JSON, whose request has the type of m.
func (r largeRead) inProtobuf(m proto.Message) largeRead {
	cli.Must(api.UnmarshalJSON([]byte(r.body), m))
	body, err := proto.Marshal(m)
	cli.Must(err)
	return largeRead{r.name + " in protobuf", r.path, "application/proto", string(body)}
}

func formRead(name, path string, form url.Values) largeRead {
	return largeRead{name, path, "application/x-www-form-urlencoded", form.Encode()}
}

// readSizer draws up the reads of one size.
type readSizer struct {
	readData
	fraction float64 // of the scaled limits
}

// near returns a part of a limit.
func (s readSizer) near(limit int) int { return max(1, int(float64(s.scaled(limit))*s.fraction)) }

// last returns a window that ends with the values.
func (s readSizer) last(seconds int) fields {
	return fields{"from": window.FormatTime(s.end - int64(seconds)), "to": window.FormatTime(s.end)}
}

// sliding returns windows that give each route a share of some results.
func (s readSizer) sliding(results int) fields {
	f := s.last(max(1, results/numRoutes-1) * 600)
	f["step"], f["range"] = "10m", "30d"
	return f
}

// reads returns one read of each kind. The size of some depends only on the stored values.
func (s readSizer) reads() []largeRead {
	return slices.Concat(s.queries(), s.nodeReads(), s.lists(), s.expressions(), s.pages())
}

func (s readSizer) queries() []largeRead {
	estimates := s.near(evaluate.MaxEstimates)
	routes := fields{"metric": "routes{*}", "group_by": []string{"route"}}
	classic := fields{"metric": "classic{*}", "group_by": []string{"route"}}
	wordy := fields{"metric": "wordy{*}", "group_by": longLabelNames}

	var quantiles []float64
	var thresholds, halfHours []string
	for i := range 100 {
		quantiles = append(quantiles, float64(i)/101)
		thresholds = append(thresholds, fmt.Sprint(float64(i)/3))
	}
	for hour := range 24 {
		halfHours = append(halfHours, fmt.Sprintf("%02d:00-%02d:30", hour, hour))
	}

	medians := rpcRead("medians", "Query", routes, s.sliding(estimates))
	labelled := rpcRead("medians with long labels", "Query", wordy, s.sliding(estimates))
	manyQuantiles := rpcRead("quantiles", "Query", routes, s.sliding(estimates/100), fields{"quantiles": quantiles})
	return []largeRead{
		medians, medians.inProtobuf(new(dmtv1.QueryRequest)),
		labelled, labelled.inProtobuf(new(dmtv1.QueryRequest)),
		manyQuantiles, manyQuantiles.inProtobuf(new(dmtv1.QueryRequest)),
		rpcRead("medians with open ends", "Query", classic, s.sliding(estimates)),
		rpcRead("counts", "Query", routes, s.sliding(estimates/101), fields{"at_most": thresholds}),
		rpcRead("statistics", "Query", routes, s.sliding(estimates/17), fields{"stats": []string{"mean", "sum"}}),
		rpcRead("histograms", "Query", routes, s.sliding(estimates/202), fields{"edges": thresholds}),
		rpcRead("streamed medians", "QueryStream", routes, s.sliding(estimates)),
		rpcRead("streamed long labels", "QueryStream", wordy, s.sliding(estimates/16)),
		rpcRead("watch", "Watch", fields{"query": json.RawMessage(medians.body)}),
		rpcRead("sliding merges", "Query", s.last(s.near(6000)*600),
			fields{"metric": "drift", "by": "node", "step": "10m", "range": fmt.Sprint(s.scaled(2000)*10, "m")}),
		rpcRead("votes in a calendar", "Query", s.last(s.near(8760)*hourSeconds),
			fields{"metric": "alert", "step": "1h", "range": fmt.Sprint(s.scaled(180), "d"), "hours": halfHours, "vote": "node"}),
		rpcRead("long calendar", "Query", s.last(s.near(4100)*daySeconds), fields{"metric": "alert", "hours": halfHours}),
		rpcRead("parts of the week", "Query", routes, s.last(s.near(4100)*daySeconds), fields{"by": "weekday,hour"}),
		rpcRead("past label sets", "Query", s.last(s.near(60*daySeconds)+daySeconds), fields{"metric": `pods{shard!="0",pod!="",*}`, "step": "1d"}),
	}
}

func (s readSizer) nodeReads() []largeRead {
	fleet, wide, hour := fields{"metric": "fleet"}, fields{"metric": "wide"}, s.last(hourSeconds)
	byNode := fields{"by": "node"}
	return []largeRead{
		rpcRead("missing nodes", "Query", fleet, hour),
		rpcRead("medians by node", "Query", fleet, byNode),
		rpcRead("streamed medians by node", "QueryStream", fleet, byNode),
		rpcRead("streamed steps by node", "QueryStream", s.sliding(s.near(evaluate.MaxEstimates)), fields{"metric": "spread"}, byNode),
		rpcRead("votes of many nodes", "Query", fleet, fields{"vote": "node"}),
		rpcRead("votes of wide nodes", "Query", wide, fields{"vote": "node"}),
		rpcRead("outliers of many nodes", "Outliers", fleet, fields{"top": window.MaxOutliers}),
		rpcRead("outliers of wide nodes", "Outliers", wide, fields{"top": window.MaxOutliers}),
		rpcRead("export", "Sketches", wide),
		rpcRead("explanation of nodes", "Explain", wide, hour),
		rpcRead("explanation of pods", "Explain", fields{"metric": "pods{*}"}, s.last(30*daySeconds)),
		rpcRead("explanation of long labels", "Explain", fields{"metric": "tagged{*}", "base_offset": "1h"}, s.last(3*daySeconds)),
		rpcRead("changes", "Changes", hour),
		rpcRead("changes with patterns", "Changes", hour, fields{"names": []string{`name_1*{a!~"[a-z]{100}x"}`}}),
	}
}

func (s readSizer) lists() []largeRead {
	metrics := rpcRead("metrics", "Metrics")
	nodes := rpcRead("nodes", "Nodes", fields{"metric": "fleet"})
	matching := func(count int, selector string) url.Values {
		return url.Values{"match[]": slices.Repeat([]string{selector}, count)}
	}
	return []largeRead{
		metrics, metrics.inProtobuf(new(dmtv1.MetricsRequest)),
		nodes, nodes.inProtobuf(new(dmtv1.NodesRequest)),
		rpcRead("names", "Metrics", fields{"names_only": true}),
		rpcRead("streamed nodes", "NodesStream", fields{"metric": "fleet"}),
		rpcRead("past nodes", "Nodes", fields{"metric": "pods{*}"}),
		rpcRead("usage", "Usage"),
		formRead("series", "/api/v1/series", matching(1, "tagged_count")),
		formRead("series of many selectors", "/api/v1/series", matching(max(1, int(10*s.fraction)), `{__name__=~"name_.*"}`)),
		formRead("labels of many patterns", "/api/v1/labels", matching(s.near(400), `alert{a=~"([a-z]{100}x){1,9}.*[0-9]{999}"}`)),
		{name: "label values", path: "/api/v1/label/a/values"},
		{name: "instances", path: "/api/v1/label/instance/values?" + matching(max(1, int(10*s.fraction)), "fleet_count").Encode()},
		{name: "metadata", path: "/api/v1/metadata"},
	}
}

func (s readSizer) expressions() []largeRead {
	graph := func(name, expression string, steps, stepSeconds int) largeRead {
		steps = min(steps, window.MaxPoints)
		return formRead(name, "/api/v1/query_range", url.Values{
			"query": {expression}, "step": {fmt.Sprint(stepSeconds)},
			"start": {fmt.Sprint(s.end - int64(steps*stepSeconds))}, "end": {fmt.Sprint(s.end)},
		})
	}
	instant := func(name, expression string) largeRead { return graph(name, expression, 0, 1).atEnd() }

	const rate = "rate(routes_count[30d])"
	const sparse = `increase(pods_count{shard="1"}[20m])`
	steps := s.near(window.MaxPoints)
	hosts := make([]string, s.near(80_000))
	for i := range hosts {
		hosts[i] = fmt.Sprint(i*7919, `\\.example\\.org`)
	}
	var sums []string
	for i := range 40 {
		sums = append(sums, fmt.Sprintf(`max_over_time(sum(rate(alert_count{a!="%d"}[1m]))[%dm:1m])`, i, s.near(100_000)))
	}
	edges := "1"
	for edge := 2; edge <= int(29*s.fraction); edge++ {
		edges += fmt.Sprint("|", edge)
	}
	side := int(math.Sqrt(float64(s.near(4_000_000))))

	return []largeRead{
		graph("rates", rate, steps, 600),
		graph("bounds of quantiles", `histogram_quantile(0.9, rate(routes{dmt_bound="upper"}[30d]))`, steps, 600),
		graph("operators", "abs("+rate+") > 0 or ceil("+rate+")", steps/2, 600),
		graph("aggregation", "max by (instance) ("+rate+")", steps, 600),
		graph("bucket series", "sum by (route, le) (rate(classic_bucket[30d]))", steps/16, 600),
		graph("heat maps", "sum by (route) (rate(classic[30d]))", steps/6, 600),
		graph("sparse series", sparse, int(8000*s.fraction), 600),
		graph("sparse aggregation", "max("+sparse+")", 8000, 600),
		graph("sparse operators", "abs("+sparse+") >= 0", int(8000*s.fraction), 600),
		graph("distinct values", `count_values("v", vector(time()))`, 2*side, 600),
		graph("changing partners", rate+` * on () group_left (t) count_values("t", vector(time()))`, side/10, 600),
		instant("many series", "rate(fleet_count[2h]) > 0"),
		instant("bucket series with long labels", `rate(tagged_bucket{a=~"[0-6].*",le=~"`+edges+`"}[3d])`),
		instant("new labels", `label_join(rate(wide_count[2h]), "x", "", `+strings.Repeat(`"instance", `, int(100*s.fraction))+`"a")`),
		instant("subquery", fmt.Sprintf("max_over_time(%s[%dm:2m])", rate, 2*s.near(20_000))),
		instant("many subqueries", strings.Join(sums, " + ")),
		instant("long pattern", `rate(alert_count{instance=~"`+strings.Join(hosts, "|")+`"}[5m])`),
		{name: "probe", path: "/probe?record=" + url.QueryEscape("n=rate(wide_count[1d])")},
	}
}

// atEnd turns a graph into an instant query.
func (r largeRead) atEnd() largeRead {
	form, err := url.ParseQuery(r.body)
	cli.Must(err)
	return formRead(r.name, "/api/v1/query", url.Values{"query": form["query"], "time": form["end"]})
}

func (s readSizer) pages() []largeRead {
	page := func(name, path, metric string, more ...string) largeRead {
		form := url.Values{"metric": {metric}, "from": {window.FormatTime(s.end - 3*daySeconds)}, "to": {window.FormatTime(s.end)}}
		return largeRead{name: name, path: path + "?" + strings.Join(append(more, form.Encode()), "&")}
	}
	return []largeRead{
		{name: "first page", path: "/"},
		{name: "page of a name", path: "/?name=pods"},
		page("page of many nodes", "/metric", "fleet", "compare=on"),
		page("page of long labels", "/metric", "tagged{*}"),
		page("page of past pods", "/metric", "pods{*}", "by=shard"),
		page("page of an explanation", "/explain", "wide"),
		page("plot by node", "/plot.svg", "wide", "by=node"),
	}
}
