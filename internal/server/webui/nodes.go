package webui

import (
	"cmp"
	"context"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxAutoCompareNodes is the largest number of nodes that the metric page compares by default.
	// Each node costs 0.1 ms per hour of data on every refresh.
	maxAutoCompareNodes = 2000

	// maxAutoCompareBuckets is the same limit for long windows, in the unit of estimateNodeBuckets. A larger
	// one slows their pages, and a smaller one hides the table of smaller fleets behind a link.
	maxAutoCompareBuckets = 20_000

	// maxNodeRows limits the rows of the node comparison, and maxMissingRows limits the rows of the
	// table of missing nodes.
	maxNodeRows    = 20
	maxMissingRows = 10

	// maxServicesPerNode limits the services that are named beside a node. More would crowd out its figures.
	maxServicesPerNode = 3

	// jobLabel holds the service: Prometheus' job, or the namespace and name of an OpenTelemetry service.
	jobLabel = "job"
)

// missingNodesView is the template data for the nodes that reported earlier, and have fallen silent
// without ending their series.
type missingNodesView struct {
	Missing  int
	Replaced int    // further nodes, which Values and Bounds include
	Expected string // includes ended and idle nodes, which are not missing although they have no values
	From, To string // the span before the window; a node with values in it is expected in the window too
	Nodes    []missingNodeRow
	Omitted  int    // number of missing nodes that are not listed
	Values   string // estimate of how many values the missing nodes would have sent; empty if unknown
	Bounds   string // range in which the median would lie if the missing nodes had reported; may be empty

	HasServices     bool   // a listed node has a service
	ServicesProblem string // why the services are unknown
}

type missingNodeRow struct{ Node, Service, LastSeen string }

// listMissingNodes builds the table of missing nodes for a query result. It returns nil if no
// node reported before the window.
func (ui *UI) listMissingNodes(ctx context.Context, a window.Answer, zone *time.Location) *missingNodesView {
	c := a.Completeness
	if c == nil || c.Expected == 0 {
		return nil
	}
	lost, listed := c.Lost()
	v := &missingNodesView{Missing: lost, Replaced: c.Replaced, From: formatPageTime(c.Before.From, zone), To: formatPageTime(c.Before.To, zone)}
	v.Expected = formatNodeCount(c.Expected, c.NodesUpperBound)

	listed = listed[:min(maxMissingRows, len(listed))]
	services, err := ui.findServices(ctx, a.Metric, c.Before, lists.Map(listed, func(n window.MissingNode) string { return n.Node }))
	if err != nil {
		v.ServicesProblem = messageOf(err) // the table is useful without them
	}
	v.HasServices = len(services) > 0
	for _, n := range listed {
		v.Nodes = append(v.Nodes, missingNodeRow{n.Node, services[n.Node], formatPageTime(n.LastSeen, zone)})
	}
	v.Omitted = lost - len(v.Nodes)

	if !c.Unknown {
		v.Values = strconv.FormatUint(c.Estimated, 10)
	}
	if c.Bounded {
		short := *c
		if !c.OpenBelow && !c.OpenAbove {
			short.Lower, short.Upper = display.RoundOutwards(c.Lower, c.Upper)
		}
		v.Bounds = display.MedianBounds(&short, sketch.Number.Rounded)
	}
	return v
}

// nodesView is the template data for the table that compares the nodes of a window.
type nodesView struct {
	// Link is the URL of the same page with the node comparison switched on. It is set if there are
	// too many nodes to compare automatically.
	Link     string
	Problem  string   // error shown instead of the table
	Warnings []string // shown above the table

	Columns []columnHeader
	Nodes   []nodeRow // the listed nodes, in the sort order that the user has chosen
	Omitted int       // number of nodes that are not listed

	Quantile        string // name of the graphed quantile; empty for the median and the rate
	HasServices     bool   // a listed node has a service
	ServicesProblem string // why the services are unknown

	expiredBefore int64 // as in window.Answer
}

// nodeRow is a row of the node comparison: a node's quantiles and its effect on the median of all
// nodes.
type nodeRow struct {
	pageLink
	Service                                                    string
	Quantile, QuantileWithin                                   string // empty unless nodesView.Quantile is set
	Count, Share, Median, Within, Shift, ShiftWithin, Distance string
}

// comparedNode refers to the figures of a nodeRow. There may be a million nodes, so it copies none.
type comparedNode struct {
	*window.Outlier
	graphed *graphedFigures // nil if unknown
}

// graphedFigures holds a node's graphed quantile, and the mean that breaks its ties.
type graphedFigures struct {
	quantile sketch.Estimate
	mean     sketch.Real
}

func (n comparedNode) graphedOrZero() graphedFigures {
	if n.graphed == nil {
		return graphedFigures{}
	}
	return *n.graphed
}

// estimateNodeBuckets estimates the rows that a comparison of a result's nodes reads: one for each node and day,
// and hours instead for one of the days. The steps of the graph show how many nodes had values at each time.
func estimateNodeBuckets(whole window.Result, steps []window.Result) (buckets uint64) {
	rest := whole.Span
	for _, step := range steps {
		span := step.Span.Intersect(rest)
		if span.Empty() {
			continue
		}

		width := window.Day
		if whole.Span.To-span.From <= int64(window.Day) {
			width = window.Hour
		}
		span = span.Outward(width)
		buckets += uint64(step.Nodes) * uint64(span.Seconds()/int64(width))
		rest.From = span.To
	}
	return min(buckets, whole.Count)
}

// compareNodes builds the table that ranks the nodes of a query by s, the highest first.
func (ui *UI) compareNodes(ctx context.Context, form url.Values, q *dmtv1.QueryRequest, s statistic) (*nodesView, error) {
	now := ui.Reader.Now()
	parsed, err := api.OutliersFromProto(&dmtv1.OutliersRequest{
		Metric: q.GetMetric(), Last: q.GetLast(), From: q.GetFrom(), To: q.GetTo(), Tz: q.GetTz(), Nodes: q.GetNodes(), Read: q.GetRead(),
	}, now)
	if err != nil {
		return nil, err
	}
	o, err := ui.Reader.RankNodes(ctx, parsed, now, math.MaxInt)
	if err != nil {
		return nil, err
	}
	v := &nodesView{Omitted: max(0, len(o.Ranked)-maxNodeRows), expiredBefore: o.ExpiredBefore, Warnings: o.Warnings}

	// The outliers have only the median of each node.
	graphed := make(map[string]*graphedFigures)
	if s.quantileOrMedian() != medianStatistic {
		v.Quantile = s.String()

		byNode := parsed.Query
		byNode.ByNode = true
		byNode.Quantiles = []float64{s.q}
		a, err := queryWithMeans(byNode, func(q window.Query) (evaluate.Parts, error) {
			return ui.Reader.QueryParts(ctx, q, now, evaluate.Form{PartSize: evaluate.ResultsPerPart})
		})
		if err != nil {
			return nil, err
		}
		for _, part := range a.All() {
			for _, r := range part {
				estimate, _ := r.Quantile(s.q)
				graphed[r.Node] = &graphedFigures{estimate, plot.MeanOf(&r)}
			}
		}
	}

	// The sort is stable, so nodes with equal figures stay in the order of the outliers.
	nodes := lists.Map(o.Ranked, func(n *window.Outlier) comparedNode { return comparedNode{n, graphed[n.Node]} })
	columns := nodeColumns(v.Quantile)
	v.Columns = sortTable(nodes, columns, nodeOrder(form.Get("sort"), s, columns), func(by string) string {
		return metricLink(form, "sort", by)
	})
	nodes = nodes[:len(nodes)-v.Omitted]

	services, err := ui.findServices(ctx, o.Metric, o.Span, lists.Map(nodes, func(n comparedNode) string { return n.Node }))
	if err != nil {
		v.ServicesProblem = messageOf(err) // the table is useful without them
	}
	v.HasServices = len(services) > 0
	if v.HasServices {
		v.Columns = slices.Insert(v.Columns, 1, columnHeader{pageLink: pageLink{Text: "Service"}})
	}

	for _, n := range nodes {
		row := newNodeRow(*n.Outlier, form)
		row.Service = services[n.Node]
		if g := n.graphed; g != nil {
			row.Quantile, row.QuantileWithin = display.Value(g.quantile), display.Range(g.quantile)
		}
		v.Nodes = append(v.Nodes, row)
	}
	return v, nil
}

// nodeColumns returns the columns of the node comparison, without the service. quantile is nodesView.Quantile.
func nodeColumns(quantile string) []columnSpec[comparedNode] {
	highestFirst := func(a, b sketch.Estimate) int {
		return plot.RankEstimate(b, plot.Unit{}).Compare(plot.RankEstimate(a, plot.Unit{}))
	}
	interval := columnSpec[comparedNode]{title: "Interval", isNumeric: true}

	columns := []columnSpec[comparedNode]{
		{"node", "Node", false, func(a, b comparedNode) int { return strings.Compare(a.Node, b.Node) }},
		{"values", "Values", true, func(a, b comparedNode) int { return cmp.Compare(b.Count, a.Count) }},
		{title: "Share", isNumeric: true},
	}
	if quantile != "" {
		compare := func(a, b comparedNode) int {
			x, y := a.graphedOrZero(), b.graphedOrZero()
			return cmp.Or(highestFirst(x.quantile, y.quantile), y.mean.Cmp(x.mean))
		}
		columns = append(columns, columnSpec[comparedNode]{"quantile", "Node " + quantile, true, compare}, interval)
	}

	return append(columns, []columnSpec[comparedNode]{
		{"median", "Node median", true, func(a, b comparedNode) int { return highestFirst(a.Median, b.Median) }},
		interval,
		{"shift", "Moves the median by", true, func(a, b comparedNode) int {
			return cmp.Compare(math.Abs(b.Shift.Value), math.Abs(a.Shift.Value))
		}},
		interval,
		{"distance", "Distance in MADs", true, func(a, b comparedNode) int { return cmp.Compare(b.Distance, a.Distance) }},
	}...)
}

// nodeOrder returns the argument of sortTable for the URL parameter "sort". Unless that names one of the
// columns, the order is that of s.
func nodeOrder(parameter string, s statistic, columns []columnSpec[comparedNode]) string {
	key := strings.TrimPrefix(parameter, "-")
	switch {
	case parameter == "-": // in links of released versions, where this column has an empty key
		return "-shift"
	case key != "" && slices.ContainsFunc(columns, func(c columnSpec[comparedNode]) bool { return c.sortKey == key }):
		return parameter
	case s.isRate:
		return "values"
	case s == medianStatistic:
		return "median"
	}
	return "quantile"
}

func newNodeRow(n window.Outlier, form url.Values) nodeRow {
	row := nodeRow{
		pageLink: pageLink{Text: n.Node, Link: metricLink(form, "node", nodeParameter(n.Node))},
		Count:    strconv.FormatUint(n.Count, 10), Share: strconv.FormatFloat(100*n.Share, 'f', 2, 64) + " %",
		Median: display.Value(n.Median), Within: display.Range(n.Median),
		Shift: "-", ShiftWithin: "-", Distance: "-",
	}
	if !math.IsInf(n.Distance, 0) { // the MAD is 0 if most nodes have the same median
		row.Distance = strconv.FormatFloat(n.Distance, 'f', 1, 64)
	}
	if n.Shift.Defined() { // the shift of the median is undefined if there is only one node
		row.Shift, row.ShiftWithin = formatShift(n.Shift)
	}
	return row
}

// findServices returns, for each of a few nodes, the services that have values of a selector in span. It omits
// the nodes without a service.
func (ui *UI) findServices(ctx context.Context, selector window.Metric, span window.Span, nodes []string) (map[string]string, error) {
	if len(nodes) == 0 {
		return nil, nil
	}
	a, err := ui.Reader.Query(ctx, window.Query{
		Metric: selector, Span: span, Read: window.Stale,
		Nodes: nodes, NodeSyntax: window.LiteralNodes,
		ByNode: true, GroupBy: []string{window.ResourcePrefix + jobLabel, jobLabel},
	}, ui.Reader.Now())
	if err != nil {
		return nil, err
	}

	names := make(map[string][]string)
	for _, r := range a.Results {
		// OTLP stores the service as a resource label. An attribute "job" of its points means something else.
		if name := cmp.Or(r.Labels[0].Value, r.Labels[1].Value); name != "" {
			names[r.Node] = append(names[r.Node], name)
		}
	}

	services := make(map[string]string)
	for node, list := range names {
		slices.Sort(list)
		list = slices.Compact(list)
		if more := len(list) - maxServicesPerNode; more > 0 {
			list = append(list[:maxServicesPerNode], strconv.Itoa(more)+" more")
		}
		services[node] = strings.Join(list, ", ")
	}
	return services, nil
}

// formatShift formats a node's effect on the median, and its interval.
func formatShift(shift window.Interval) (value, within string) {
	value, lower, upper := display.Interval(shift)

	below, errBelow := sketch.Float(shift.Lower)
	above, errAbove := sketch.Float(shift.Upper)
	if errBelow != nil || errAbove != nil { // an end is infinite
		return value, display.Between(lower, upper, false)
	}
	return value, display.Range(sketch.Estimate{Lower: below, Upper: above})
}

// nodeParameter returns the value of the URL parameter "node" that selects exactly one node. The
// parameter is a glob pattern, so a name with * or ? is escaped.
func nodeParameter(id string) string {
	// Do not escape a name such as worker[1]. The server reads it literally if the node exists, and
	// the escaped form could be the name of another node.
	if window.AmbiguousNode(id) {
		return id
	}
	return window.EscapeNode(id)
}
