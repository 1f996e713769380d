package webui

import (
	"cmp"
	"context"
	"math"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxAutoCompareNodes is the largest number of nodes that the metric page compares by default.
	// Each node costs 0.1 ms per hour of data on every refresh.
	maxAutoCompareNodes = 2000

	// maxNodeRows limits the rows of the node comparison, and maxMissingRows limits the rows of the
	// table of missing nodes.
	maxNodeRows    = 20
	maxMissingRows = 10
)

// missingNodesView is the template data for the nodes that reported earlier, and have fallen silent
// without ending their series.
type missingNodesView struct {
	Missing  int
	Expected string // includes ended and idle nodes, which are not missing although they have no values
	From, To string // the span before the window; a node with values in it is expected in the window too
	Nodes    []missingNodeRow
	Omitted  int    // number of missing nodes that are not listed
	Values   string // estimate of how many values the missing nodes would have sent; empty if unknown
	Bounds   string // range in which the median would lie if the missing nodes had reported; may be empty
}

type missingNodeRow struct{ Node, LastSeen string }

// newMissingNodesView builds the table of missing nodes for a query result. It returns nil if no
// node reported before the window.
func newMissingNodesView(c *window.Completeness, zone *time.Location) *missingNodesView {
	if c == nil || c.Expected == 0 {
		return nil
	}
	v := &missingNodesView{Missing: c.Missing, From: formatPageTime(c.Before.From, zone), To: formatPageTime(c.Before.To, zone)}
	v.Expected = formatNodeCount(c.Expected, c.NodesUpperBound)
	for _, n := range c.MissingNodes[:min(maxMissingRows, len(c.MissingNodes))] {
		v.Nodes = append(v.Nodes, missingNodeRow{n.Node, formatPageTime(n.LastSeen, zone)})
	}
	v.Omitted = c.Missing - len(v.Nodes)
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
	Link    string
	Problem string // error shown instead of the table

	Columns []columnHeader
	Nodes   []nodeRow // the listed nodes, in the sort order that the user has chosen
	Omitted int       // number of nodes that are not listed

	expiredBefore int64 // as in window.Answer
}

// nodeRow is a row of the node comparison: a node's median and its effect on the median of all
// nodes.
type nodeRow struct {
	pageLink
	Count, Share, Median, Within, Shift, ShiftWithin, Distance string
}

// compareNodes builds the table that ranks the nodes of a query by their effect on the median.
func (ui *UI) compareNodes(ctx context.Context, form url.Values, q *dmtv1.QueryRequest) (*nodesView, error) {
	now := ui.Reader.Now()
	parsed, err := api.OutliersFromProto(&dmtv1.OutliersRequest{
		Metric: q.GetMetric(), Last: q.GetLast(), From: q.GetFrom(), To: q.GetTo(), Tz: q.GetTz(), Nodes: q.GetNodes(), Read: q.GetRead(),
	}, now)
	if err != nil {
		return nil, err
	}
	o, err := ui.Reader.RankNodes(ctx, parsed, now)
	if err != nil {
		return nil, err
	}
	v := newNodesView(o, form)
	v.expiredBefore = o.ExpiredBefore
	return v, nil
}

var nodeColumns = []columnSpec[window.Outlier]{
	{"node", "Node", false, func(a, b window.Outlier) int { return strings.Compare(a.Node, b.Node) }},
	{"values", "Values", true, func(a, b window.Outlier) int { return cmp.Compare(b.Count, a.Count) }},
	{title: "Share", isNumeric: true},
	{"median", "Node median", true, func(a, b window.Outlier) int { return b.Median.Value.Cmp(a.Median.Value) }},
	{title: "Interval", isNumeric: true},
	{"", "Moves the median by", true, func(a, b window.Outlier) int { return cmp.Compare(math.Abs(b.Shift.Value), math.Abs(a.Shift.Value)) }},
	{title: "Interval", isNumeric: true},
	{"distance", "Distance in MADs", true, func(a, b window.Outlier) int { return cmp.Compare(b.Distance, a.Distance) }},
}

func newNodesView(o window.Outliers, form url.Values) *nodesView {
	v := &nodesView{Omitted: max(0, len(o.List)-maxNodeRows)}
	v.Columns = sortTable(o.List, nodeColumns, form.Get("sort"), func(by string) string { return metricLink(form, "sort", by) })
	for _, n := range o.List[:len(o.List)-v.Omitted] {
		line := nodeRow{
			pageLink: pageLink{Text: n.Node, Link: metricLink(form, "node", nodeParameter(n.Node))},
			Count:    strconv.FormatUint(n.Count, 10), Share: strconv.FormatFloat(100*n.Share, 'f', 2, 64) + " %",
			Median: display.Value(n.Median), Within: display.Range(n.Median),
			Shift: "-", ShiftWithin: "-", Distance: strconv.FormatFloat(n.Distance, 'f', 1, 64),
		}
		if n.Shift.Defined() { // the shift of the median is undefined if there is only one node
			line.Shift, line.ShiftWithin = formatShift(n.Shift)
		}
		v.Nodes = append(v.Nodes, line)
	}
	return v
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
