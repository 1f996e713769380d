package querycmd

import (
	"math/big"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

// WideTable returns the results of q for a terminal or a spreadsheet: one row for each result, and one column for each
// quantile, count and statistic. All parts of a streamed result get the same columns.
func WideTable(o *cli.Output, q window.Query, answer window.Answer) cli.Table {
	rows := Rows{Output: o}
	if len(answer.Results) == 0 {
		return rows.Table
	}

	// Only steps have windows of their own. By node, a later part may bring further steps.
	first := answer.Results[0].Span
	hasOtherSpan := func(r window.Result) bool { return r.Span != first }
	spansDiffer := q.HasSteps() && q.ByNode || slices.ContainsFunc(answer.Results, hasOtherSpan)
	if !spansDiffer {
		rows.Table.Caption = []string{"window: " + FormatSpan(o, first)}
	}

	for _, r := range answer.Results {
		rows.AddLabels(q.GroupBy, r.Labels)
		if q.ByNode {
			rows.AddName("node", r.Node)
		}
		names, cells := weekColumns(r.WeekPart)
		for i, name := range names {
			rows.Add(name, cells[i])
		}
		if spansDiffer || o.Spreadsheet {
			rows.AddSpan("", r.Span)
		}
		if !q.ByNode {
			rows.Add("nodes", o.NodeCount(r.Nodes, r.NodesUpperBound))
		}

		rows.addFigures(r, plot.CommonUnit(answer.Metric.Name(), r.Units))
		rows.End()
	}
	return rows.Table
}

// FormatSpan formats a window for a caption.
func FormatSpan(o *cli.Output, s window.Span) string { return o.Time(s.From) + " to " + o.Time(s.To) }

// addFigures adds everything that a result says about its values.
func (r *Rows) addFigures(result window.Result, unit plot.Unit) {
	rounded := cli.Output{Format: "table"}
	least, greatest := rounded.Extremes(result.Min, result.Max, result.Extremes)

	r.AddCount("count", result.Count)
	r.AddUnit(unit)
	r.AddValue("min", least, unit)
	r.AddValue("max", greatest, unit)

	for _, e := range result.Estimates {
		r.AddEstimate(display.QuantileName(e.Q), e.Estimate, unit)
	}
	for _, c := range result.Counts {
		r.addRangeCount(c, result.Count)
	}
	for _, s := range result.Stats {
		e := EstimateOf(s.Value, s.Lower, s.Upper)
		value := shortValue(e)
		if e.OpenBelow || e.OpenAbove { // the senders' sums still give a value
			value = display.Rounded{Text: rounded.Real(s.Value, 0), Number: e.Value}
		}
		r.addRounded(s.Stat.String(), value, e, unit)
	}

	if v := result.Votes; v != nil {
		for _, e := range v.Pooled {
			r.AddEstimate("pooled_"+display.QuantileName(e.Q), e.Estimate, unit)
		}
		r.AddName("top_node", v.Node)
		r.addShare("value_share", v.ValueShare)
		r.addShare("vote_share", v.VoteShare)
	}
}

func (r *Rows) addShare(name string, share float64) {
	if r.isText() {
		r.Add(name, r.Output.Share(share))
	} else {
		r.add(name+"_percent", strconv.FormatFloat(100*share, 'f', 2, 64), cli.NumberCell)
	}
}

// addRangeCount adds the number of values in a range. Text also has their share of the total.
func (r *Rows) addRangeCount(c window.RangeCount, total uint64) {
	name := RangeName(c.Range)
	switch {
	case !r.isText():
		r.AddBounded(name, strconv.FormatUint(c.Value, 10), strconv.FormatUint(c.Lower, 10), strconv.FormatUint(c.Upper, 10))
	case c.Exact():
		r.Add(name, cli.WithThousands(c.Value)+" ("+Percent(c.Value, total, big.ToNearestEven)+" %)")
	default:
		r.Add(name, cli.WithThousands(c.Lower)+" to "+cli.WithThousands(c.Upper)+" ("+formatShare(r.Output, c.Ranks, total)+")")
	}
}
