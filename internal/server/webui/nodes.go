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
	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxAutoCompareNodes is the most nodes that a page compares by default. On every
	// refresh, each costs 0.1 ms per hour of data.
	maxAutoCompareNodes = 2000

	// maxNodeRows and maxMissingRows bound the tables.
	maxNodeRows    = 20
	maxMissingRows = 10
)

// missingView lists the nodes that are missing from the window.
type missingView struct {
	Missing, Expected int
	From, To          string // the earlier span in which they reported
	Nodes             []missingLine
	Left              int    // nodes that are not listed
	Values            string // estimated number of missing values; empty if unknown
	Bounds            string // where the median lies for any missing values; empty if unbounded
}

type missingLine struct{ Node, LastSeen string }

// newMissingView returns nil if no nodes are expected.
func newMissingView(c *window.Completeness, zone *time.Location) *missingView {
	if c == nil || c.Expected == 0 {
		return nil
	}
	v := &missingView{Missing: c.Missing, Expected: c.Expected, From: pageTime(c.Before.From, zone), To: pageTime(c.Before.To, zone)}
	for _, n := range c.MissingNodes[:min(maxMissingRows, len(c.MissingNodes))] {
		v.Nodes = append(v.Nodes, missingLine{n.Node, pageTime(n.LastSeen, zone)})
	}
	v.Left = c.Missing - len(v.Nodes)
	if !c.Unknown {
		v.Values = strconv.FormatUint(c.Estimated, 10)
	}
	if c.Bounded {
		v.Bounds = display.MedianBounds(c, sketch.Number.Rounded)
	}
	return v
}

// nodesView compares the nodes of a window.
type nodesView struct {
	Link    string // requests the comparison if there are too many nodes
	Problem string // error shown instead of the table

	Columns []column
	Nodes   []nodeLine // the first rows in the selected order
	Left    int        // nodes that are not listed
}

// nodeLine is a node with its median and its effect on the fleet's median.
type nodeLine struct {
	pageLink
	Count, Share, Median, Within, Shift, ShiftWithin, Distance string
}

// compareNodes builds the table of nodes for q.
func (ui *UI) compareNodes(ctx context.Context, form url.Values, q *dmtv1.QueryRequest) (*nodesView, error) {
	now := ui.Reader.Now()
	parsed, err := api.OutliersFromProto(&dmtv1.OutliersRequest{
		Metric: q.GetMetric(), Last: q.GetLast(), From: q.GetFrom(), To: q.GetTo(), Nodes: q.GetNodes(), Read: q.GetRead(),
	}, now)
	if err != nil {
		return nil, err
	}
	o, err := ui.Reader.RankNodes(ctx, parsed, now)
	if err != nil {
		return nil, err
	}
	return newNodesView(o, form), nil
}

var nodeColumns = []sortable[window.Outlier]{
	{"node", "Node", false, func(a, b window.Outlier) int { return strings.Compare(a.Node, b.Node) }},
	{"values", "Values", true, func(a, b window.Outlier) int { return cmp.Compare(b.Count, a.Count) }},
	{text: "Share", number: true},
	{"median", "Its median", true, func(a, b window.Outlier) int { return b.Median.Value.Cmp(a.Median.Value) }},
	{text: "certainly", number: true},
	{"", "Moves the median by", true, func(a, b window.Outlier) int { return cmp.Compare(math.Abs(b.Shift.Value), math.Abs(a.Shift.Value)) }},
	{text: "certainly", number: true},
	{"distance", "Distance in MADs", true, func(a, b window.Outlier) int { return cmp.Compare(b.Distance, a.Distance) }},
}

func newNodesView(o window.Outliers, form url.Values) *nodesView {
	v := &nodesView{Left: max(0, len(o.List)-maxNodeRows)}
	v.Columns = sortTable(o.List, nodeColumns, form.Get("sort"), func(by string) string { return metricLink(form, "sort", by) })
	for _, n := range o.List[:len(o.List)-v.Left] {
		line := nodeLine{
			pageLink: pageLink{Text: n.Node, Link: metricLink(form, "node", nodeParameter(n.Node))},
			Count:    strconv.FormatUint(n.Count, 10), Share: strconv.FormatFloat(100*n.Share, 'f', 2, 64) + " %",
			Median: display.Value(n.Median), Within: display.Range(n.Median),
			Shift: "-", ShiftWithin: "-", Distance: strconv.FormatFloat(n.Distance, 'f', 1, 64),
		}
		if n.Shift.Defined() { // undefined for a single node
			shift, lower, upper := display.Interval(n.Shift)
			line.Shift, line.ShiftWithin = shift, display.Between(lower, upper, false)
		}
		v.Nodes = append(v.Nodes, line)
	}
	return v
}

// nodeParameter returns the text that selects only an existing node. That is its name, unless
// the name has a wildcard. Escaping the others would be wrong: the result may name another node.
func nodeParameter(id string) string {
	if window.AmbiguousNode(id) {
		return id
	}
	return window.EscapeNode(id)
}
